"""Samples of what a release stored: how they are recorded and checked.

A sample is NAME.tar.gz, a data directory or a backup, and NAME.json, which has these keys:

    kind          library (a node of the C API), dqlite-node, or backup (of `dqlite-node backup --all`)
    about         how it was made
    address       the node's address; id: its ID (library); metrics: the address of its metrics (dqlite-node)
    environments  optional: the sample is opened once with each of these sets of variables
    databases     for each database, queries and their rows; a blob is {"blob": HEX}
    keeps         optional: options that dqlite-node.toml keeps; the node also archives to `store` for the secret key `identity`
    finding       optional: what a verification found at the time `verified`; the node also expects an archive
    extension     optional: the C source of answer.so, which the node loads
    dropped       optional: as `databases`, for the copy `dropped-1` of writes that a recovery has dropped

archives.py, embedded.py and feeds.py describe more kinds.
"""

import json
import re
import sqlite3
import tempfile
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import closing
from pathlib import Path
from typing import Any

from harness import Cluster, Failure, Installation, Network, Node, NodeProgram, Value, require_free, retry, until
from harness.probes import dump
from operations.offline import Recovery
from releases.interfaces import http_get

Queries = dict[str, list[list[object]]]
Databases = dict[str, Queries]
# The name, the directory and the description of a new sample.
Made = tuple[str, Path, dict[str, object]]

ADDRESS, METRICS = "127.0.0.1:9001", "127.0.0.1:9100"
NEW_DATABASE = "written later"
SCHEMA = """
    CREATE TABLE t(k INTEGER PRIMARY KEY AUTOINCREMENT, i, f, s, b);
    CREATE INDEX by_i ON t(i);
    CREATE TABLE kv(k TEXT PRIMARY KEY, v) WITHOUT ROWID;
    PRAGMA user_version = 7"""
QUERIES = [
    "SELECT type, name, sql FROM sqlite_master ORDER BY name",
    "PRAGMA user_version",
    *(f"SELECT * FROM {table} ORDER BY 1" for table in ("kv", "sqlite_sequence", "t")),
]
NAMES = ["app", "second.db", "tenant/ü 1"]


class Sample:
    # Files without which `check_opens` must fail.
    LOSABLE = "open-*"

    def __init__(self, archive: Path, installation: Installation, scratch: Path) -> None:
        self.name = archive.name.removesuffix(".tar.gz")
        self._archive, self._installation, self._scratch = archive, installation, scratch
        self._info: dict[str, Any] = json.loads(archive.with_name(f"{self.name}.json").read_text(encoding="utf-8"))
        self.kind: str = self._info["kind"]

    def unpack(self) -> Path:
        """A new data directory with the content of the sample."""
        for key in self._info.keys() & {"address", "metrics"}:
            if not self._info[key].startswith("@"):
                require_free(self._info[key])
        unpacked = Path(tempfile.mkdtemp(prefix=f"{self.name}-", dir=self._scratch))
        self._installation.run("tar", "-xzf", self._archive, "--no-same-owner", "-C", unpacked)
        if self.kind != "backup":
            return unpacked
        restored = unpacked.with_name(f"{unpacked.name}-restored")
        self._installation.run(self._installation.node_program, "restore", "--new", restored, "--address", self._info["address"], unpacked)
        return restored

    def check_opens(self, directory: Path, environment: Mapping[str, str]) -> None:
        """The directory has all rows and accepts a write. After a kill it has both."""
        if "extension" in self._info:
            source = _working_directory(directory) / "answer.c"
            source.write_text(self._info["extension"])
            self._installation.run("cc", "-shared", "-fPIC", source, "-o", source.with_suffix(".so"))
        with self._start(directory, environment) as node:
            node.wait_for_leader()
            self._compare(node)
            _write(node)
        with self._start(directory, environment) as node:
            node.wait_for_leader()
            self._compare_with_write(node)
            if self.kind == "dqlite-node":
                self._check_kept_options()
            if "keeps" in self._info:
                self._check_later_options(node, directory)
            if "extension" in self._info:
                compare("--extension", node.open("app").query, {"SELECT answer()": [[42]]})
            if "finding" in self._info:
                self._check_finding(node)
            if "dropped" in self._info:
                self._check_dropped_writes(node, directory)

    def check_replicates(self) -> None:
        """Two new nodes get all rows, and go on while the old one is cut off. That one then catches up."""
        directory = self.unpack()
        with Network(round_trip_ms=2) as network, Cluster(self._installation.library, network, "latency=50") as cluster:
            old = cluster.add(directory, self._info["address"])
            new = [cluster.add(directory.with_name(f"{directory.name}-{node_id}")) for node_id in (2, 3)]
            network.cut(1, 2)
            network.cut(1, 3)
            cluster.on_leader(self._compare, new)
            cluster.on_leader(_write, new)
            network.heal()
            cluster.on_node(self._compare_with_write, old)

    def _start(self, directory: Path, environment: Mapping[str, str]) -> Node:
        if self.kind == "library":
            return self._installation.library.start(directory, self._info["address"], node_id=self._info["id"], environment=environment)
        return program_in(self._installation, _working_directory(directory)).serve(directory, self._info["address"])

    def _compare(self, node: Node) -> None:
        for database, queries in self._info["databases"].items():
            compare(database[:30], node.open(database).query, queries)

    def _compare_with_write(self, node: Node) -> None:
        self._compare(node)
        if node.open(NEW_DATABASE).query("SELECT * FROM t") != [[42]]:
            raise Failure("the new row is lost")

    def _check_kept_options(self) -> None:
        """The node was started with --data alone: --metrics, --memory and --pages come from its directory."""
        if "dqlite_page_cache_bytes{" not in (http_get(self._info["metrics"], "/metrics") or ""):
            raise Failure("--memory was not kept")
        self._installation.run_python(f"sqlite3.connect('dqlite://{self._info['address']}/{NEW_DATABASE}').execute('PRAGMA user_version = 1')")

    def _check_finding(self, node: Node) -> None:
        status = self._installation.program.status([node.address])
        if status["code"] != 1 or not status.get("archive") or not any(self._info["finding"] in it for it in status["problems"]):
            raise Failure(f"the finding or the expected archive was not kept: {status}")
        metrics = http_get(self._info["metrics"], "/metrics") or ""
        if not re.search(rf"^dqlite_verify_timestamp_seconds\S* {self._info['verified']}$", metrics, re.MULTILINE):
            raise Failure("the time of the verification was not kept")

    def _check_dropped_writes(self, node: Node, directory: Path) -> None:
        program, copy, saved = self._installation.program, directory / "dropped-1", _working_directory(directory) / "saved"
        status = program.status([node.address])
        if status["code"] != 1 or not any(f"export --from {copy} --all" in it for it in status["problems"]):
            raise Failure(f"the copy of dropped writes is not reported: {status}")
        program.require("export", "--from", copy, "--all", saved)
        for database, queries in self._info["dropped"].items():
            compare_file(f"the dropped writes of {database}", saved / database, queries)

    def _check_later_options(self, node: Node, directory: Path) -> None:
        """The stored options that the sample lists under `keeps`."""
        client = node.open("nulls")
        client.execute("CREATE TABLE t(a BOOLEAN); INSERT INTO t VALUES(NULL)")
        compare("--exact-nulls", client.query, {"SELECT a FROM t": [[None]]})
        for key, value in self._info["keeps"].items():
            if not re.search(rf'{key} = "?{value}\b', (directory / "dqlite-node.toml").read_text()):
                raise Failure(f"--{key} was not kept")
        folder = _working_directory(directory)
        (folder / "identity").write_text(self._info["identity"])
        program, export = program_in(self._installation, folder), ["export", "--from", "store", "nulls", "nulls.db"]
        retry("the kept archive", lambda: program.attempt(*export, "--identity", "identity"))
        if program.run(*export).returncode == 0:
            raise Failure("--archive-recipient was not kept")


class DivergedSample(Sample):
    """The kind `diverged`: a node that gave up because it has a write which its cluster lacks."""

    def check_opens(self, directory: Path, environment: Mapping[str, str]) -> None:
        """It stays down, and its rows can be exported."""
        program, exported = self._installation.program, _working_directory(directory) / "app.db"
        if program.run("--data", directory).returncode == 0:
            raise Failure("the diverged node runs")
        program.require("export", "--from", directory, "app", exported)
        compare_file("the export", exported, self._info["databases"]["app"])


def program_in(installation: Installation, folder: Path) -> NodeProgram:
    """`dqlite-node` with this working directory. It prints times in UTC."""
    return NodeProgram(installation.program.command, {**installation.program.environment, "TZ": "UTC"}, folder)


def compare(what: str, query: Callable[[str], list[list[Value]]], queries: Queries) -> None:
    for sql, expected in {**queries, "PRAGMA integrity_check": [["ok"]]}.items():
        found = _as_json(query(sql))
        # As text, since 1 == 1.0 in Python.
        if json.dumps(found) != json.dumps(expected):
            raise Failure(f"{what}: {sql}: the rows differ (found {len(found)}, recorded {len(expected)})")


def compare_file(what: str, file: Path, queries: Queries) -> None:
    with closing(sqlite3.connect(file)) as connection:
        compare(what, lambda sql: connection.execute(sql).fetchall(), queries)


def _working_directory(data: Path) -> Path:
    folder = data.with_name(f"{data.name}-cwd")
    folder.mkdir(exist_ok=True)
    return folder


def _write(node: Node) -> None:
    node.open(NEW_DATABASE).execute("CREATE TABLE IF NOT EXISTS t(a PRIMARY KEY); INSERT OR IGNORE INTO t VALUES(42)")


def _as_json(rows: list[list[Value]]) -> list[list[object]]:
    return [[{"blob": value.hex()} if isinstance(value, bytes) else value for value in row] for row in rows]


def record(release: str, installation: Installation, made: Iterable[Made], folder: Path) -> None:
    """Writes the samples of this installation into `folder`."""
    require_free(ADDRESS)
    require_free(METRICS)
    for name, directory, info in made:
        files = sorted(path.name for path in directory.iterdir())
        archive = folder / f"{release}-{name}.tar.gz"
        installation.run("tar", "-czf", archive, "--owner=0", "--group=0", "--numeric-owner", "--mtime=@0", "-C", directory, "--", *files)
        text = json.dumps({"address": ADDRESS, **info}, ensure_ascii=False, separators=(",", ":"))
        (folder / f"{release}-{name}.json").write_text(text + "\n", encoding="utf-8")


def make(installation: Installation, scratch: Path) -> Iterator[Made]:
    about = "Snapshots and later entries; killed during a transaction."
    directory = scratch / "killed"
    info = {"kind": "library", "id": 1, "about": about, "databases": _fill_and_kill(installation, directory, {})}
    yield "killed", directory, info

    directory = scratch / "page-file"
    databases = _fill_and_kill(installation, directory, {"LIBDQLITE_TEST_CACHE_PAGES": "8"})
    environments = [{}, {"LIBDQLITE_MEMORY_MIB": "16"}, {"LIBDQLITE_MEMORY_MIB": "0"}]
    about += " The snapshots are page tables."
    yield "page-file", directory, {**info, "about": about, "environments": environments, "databases": databases}

    directory, backup = scratch / "dqlite-node", scratch / "backup-all"
    options = ["--address", ADDRESS, "--bind", ADDRESS, "--metrics", METRICS, "--pages", "write", "--memory", "16"]
    with installation.serve(directory, ADDRESS, "--new-cluster", *options) as node:
        databases = fill(node, [*NAMES, "x-shm", "long-" + "n" * 300], 4)
        installation.run(installation.node_program, "backup", "--servers", ADDRESS, "--all", backup)
        node.stop()
    about = f"Stopped by SIGTERM. It keeps {' '.join(options)}."
    yield "dqlite-node", directory, {"kind": "dqlite-node", "about": about, "metrics": METRICS, "databases": databases}
    about = "With names that are escaped, and one that is too long for a file."
    yield "backup-all", backup, {"kind": "backup", "about": about, "databases": databases}

    yield _drop_writes(installation, scratch / "dropped-writes")


def _drop_writes(installation: Installation, folder: Path) -> Made:
    """Node 2 misses a write, and is recovered alone. Node 1 returns with that write, and ends as the only member."""
    names = NAMES[:2]
    folder.mkdir()
    with Cluster(installation.library, None, "latency=60", "snapshot=32,32", folder=folder) as cluster:

        def write(key: str, *replicas: Node) -> None:
            cluster.execute("REPLACE INTO kv VALUES(?, 1)", [key])
            until(f"{key!r} on the replicas", lambda: all(key.encode() in dump(node, "app") for node in replicas))

        returning = cluster.add(address=ADDRESS)
        fill(returning, names, 11)
        until("a snapshot", lambda: any(returning.directory.glob("snapshot-*.meta")))
        recovered, third = cluster.grow(2)
        # A recovery's entry has term 1. With a write of that term in its place, node 1 would ignore the recovered leader.
        cluster.transfer(third)
        write("before the failure", recovered)
        recovered.kill()
        write("dropped by the recovery", returning)
        dropped = cluster.on_leader(lambda leader: read(leader, names))
        cluster.kill(*cluster)
        Recovery(str(installation.prefix), folder).set_members(recovered.directory, [(recovered.id, recovered.address)])
        cluster.start(recovered)
        write("after the recovery")
        cluster.assign(cluster.start(returning), "voter", [recovered])
        cluster.transfer(returning)
        cluster.remove(recovered)
        databases = cluster.on_node(lambda leader: read(leader, names), returning)
    about = "It returned to a recovered cluster with a write which that lacked, became its only member, and was killed."
    return "dropped-writes", returning.directory, {"kind": "library", "id": 1, "about": about, "databases": databases, "dropped": dropped}


def _fill_and_kill(installation: Installation, directory: Path, environment: Mapping[str, str]) -> Databases:
    with installation.library.start(directory, ADDRESS, "snapshot=32,32", environment=environment) as node:
        fill(node, NAMES, 11)
        until("a snapshot", lambda: any(directory.glob("snapshot-*.meta")))
        client = node.open(NAMES[0])
        client.execute("INSERT INTO kv VALUES('after the snapshot', 1)")
        databases = read(node, NAMES)
        client.execute("BEGIN; DELETE FROM t")
    return databases


def fill(node: Node, names: list[str], rows: int) -> Databases:
    """Gives each database values of all types, overflow pages, an update and a deleted row."""
    node.wait_for_leader()
    for name in names:
        client = node.open(name)
        client.execute(SCHEMA)
        for row in range(rows):
            text = f"zwölf {row} " * (600 if row == 0 else 1)
            client.execute("INSERT INTO t(i, f, s, b) VALUES(?, ?, ?, ?)", [(-7) ** row, row / 4, text, bytes([0, 255, row])])
            client.execute("INSERT OR REPLACE INTO kv VALUES(?, ?)", [f"key {row % 3}", row])
        client.execute("UPDATE t SET s = 'changed', b = NULL WHERE k = 2; DELETE FROM t WHERE k = 3")
    return read(node, names)


def read(node: Node, names: list[str]) -> Databases:
    clients = {name: node.open(name) for name in names}
    return {name: {sql: _as_json(client.query(sql)) for sql in QUERIES} for name, client in clients.items()}
