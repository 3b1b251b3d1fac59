"""Continuous backup beside Litestream: bytes per commit, the cost for writers, the time of a restore, memory, and idleness.

One node and one archiver write to directories. Litestream 0.5 comes from conda-forge, through micromamba. The defaults take
about half an hour and 25 GB of disk space; --short takes five minutes. The targets are at most 900 bytes per commit, 0.9 of the writers'
rate without a gap, less than 128 MiB of memory, a restore no slower than Litestream's, and no requests while idle.
"""

from __future__ import annotations

import json
import os
import random
import shutil
import sqlite3
import statistics
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
from functools import cache, partial
from pathlib import Path
from typing import IO

from driver import OUT, Bench, Build, Figures, Parser, Results, ratio
from harness import ROOT, Client, Cluster, Failure, Node, Value, until

Statement = tuple[str, list[Value]]

TABLE = "CREATE TABLE t(id INTEGER PRIMARY KEY, name TEXT UNIQUE, n INT, body TEXT)"
FILL = """WITH n(i) AS (VALUES(1) UNION ALL SELECT i + 1 FROM n WHERE i < ?1)
INSERT INTO t SELECT i, printf('%016x', i * (9223372036854775807 / ?1)), 0, json_object('user', lower(hex(randomblob(4))),
'token', lower(hex(randomblob(32))), 'state', 'open', 'at', 1700000000 + abs(random() % 16777216)) FROM n"""
SUMMARY = "SELECT count(*), sum(n) FROM t"
ROWS_PER_MIB = 5600
MEMORY_MIB_MAX = 128
PATIENCE = 1800


def size(folder: Path) -> int:
    return sum(path.stat().st_size for path in folder.rglob("*") if path.is_file() and ".unfinished" not in path.parts)


def peak_mib(process: subprocess.Popen[bytes]) -> float:
    """Waits for the process, and returns the most memory that it has had."""
    _, status, usage = os.wait4(process.pid, 0)
    process.returncode = os.waitstatus_to_exitcode(status)
    if process.returncode:
        raise Failure(f"{process.args!r} exited with {process.returncode}")
    return usage.ru_maxrss / 1024


def statements(rows: int, count: int) -> Iterator[Statement]:
    """One-row commits: inserts, and updates of random rows."""
    draw = random.Random(1)
    for number in range(count):
        user, token, at = f"{draw.getrandbits(32):08x}", f"{draw.getrandbits(256):064x}", 1700000000 + draw.getrandbits(24)
        body = json.dumps({"user": user, "token": token, "state": "held", "at": at}, separators=(",", ":"))
        if number % 2:
            yield "UPDATE t SET n = n + 1, body = ? WHERE id = ?", [body, draw.randrange(rows) + 1]
        else:
            yield "INSERT INTO t VALUES(NULL, ?, 0, ?)", [f"{draw.getrandbits(64):016x}", body]


class Site:
    """A node, its archive and Litestream's, in a folder for one measurement."""

    def __init__(self, bench: Bench, build: Build, cluster: Cluster) -> None:
        # Steps with 10 GB take longer than the harness waits.
        self._cluster, self._node, cluster.patience = cluster, cluster.new(directory="node"), PATIENCE
        self.program, self.folder, self.address = cluster.program.command[0], cluster.folder, self._node.address
        self.store, self.replica, self.target = self.folder / "store", self.folder / "replica", partial(bench.target, build)

    def _spawn(self, command: list[str | Path], stdout: IO[bytes], stderr: IO[bytes] | None = None) -> subprocess.Popen[bytes]:
        return subprocess.Popen(command, cwd=self.folder, env=self._cluster.program.environment, stdout=stdout, stderr=stderr)

    @contextmanager
    def _log(self) -> Iterator[IO[bytes]]:
        """The file for the output of commands. A failure in the block quotes its end, since the folder is then deleted."""
        try:
            with (self.folder / "log").open("ab") as log:
                yield log
        except Failure as error:
            raise Failure(f"{error}\n{(self.folder / 'log').read_text()[-3000:]}") from None

    def run(self, program: str, *arguments: str | Path) -> tuple[float, float]:
        """The seconds and the MiB of a command."""
        began = time.monotonic()
        with self._log() as log:
            memory = peak_mib(self._spawn([program, *arguments], stdout=log))
        return time.monotonic() - began, memory

    def node(self, *options: str) -> Node:
        self._cluster.start(self._node, *options).wait_for_leader()
        return self._node

    def database(self, rows: int) -> sqlite3.Connection:
        """Creates Litestream's database, and a node's directory with a copy of it."""
        db = sqlite3.connect(self.folder / "app.db", isolation_level=None, timeout=60)
        db.executescript(f"PRAGMA synchronous = OFF; PRAGMA journal_mode = OFF; {TABLE}")
        db.execute(FILL, [rows])
        self.run(self.program, "restore", "--new", "node", "--address", self.address, "--memory", "512", "app=app.db")
        db.execute("PRAGMA journal_mode = WAL")
        return db

    @contextmanager
    def background(self, program: str, *arguments: str | Path) -> Iterator[list[float]]:
        """Runs a command during the block. The list then has its memory."""
        memory: list[float] = []
        with self._log() as log:
            process = self._spawn([program, *arguments], stdout=log, stderr=log)
            try:
                yield memory
                process.terminate()
                memory.append(peak_mib(process))
            finally:
                process.kill()

    @contextmanager
    def archiver(self) -> Iterator[list[float]]:
        with self.background(self.program, "archive", "--servers", self.address, "--to", self.store) as memory:
            wait("a first copy", lambda: bool(self.history()))
            yield memory

    @contextmanager
    def replicator(self) -> Iterator[list[float]]:
        with self.background(litestream(), "replicate", "app.db", self.replica.as_uri()) as memory:
            wait("a first copy", lambda: any(self.replica.glob("ltx/0/*.ltx")))
            yield memory

    def history(self) -> str:
        return self._cluster.program.run("history", self.store).stdout

    def applied_index(self) -> int:
        return int(self._cluster.status()["members"][0]["report"]["applied_index"])


def wait(what: str, condition: Callable[[], bool]) -> None:
    """Asks more rarely than `until`, since a condition may run a program."""
    deadline = time.monotonic() + PATIENCE
    while not condition():
        if time.monotonic() > deadline:
            raise Failure(f"waited half an hour for {what}")
        time.sleep(0.2)


def bytes_per_commit(bench: Bench, site: Site) -> Results:
    rows, count = 100_000, bench.options.paced_commits
    with closing(site.database(rows)) as db, site.node() as node, site.archiver(), site.replicator():
        time.sleep(2)
        folders, client, began = (site.store, site.replica / "ltx/0"), node.open("app"), time.monotonic()
        before = [size(folder) for folder in folders]
        for number, statement in enumerate(statements(rows, count)):
            client.execute(*statement)
            db.execute(*statement)
            time.sleep(max(0, began + number / 100 - time.monotonic()))
        time.sleep(2.5)
        ours, theirs = ((size(folder) - first) // count for folder, first in zip(folders, before))
    yield "100 commits a second on 19 MB", {"bytes per commit": ours, "those of Litestream": theirs}
    site.target("at most 900 bytes per commit", ours <= 900)


def cost_for_writers(bench: Bench, site: Site) -> Results:
    def rate() -> float:
        return bench.load(site.address, connections=16, seconds=bench.options.seconds, warmup=0.5)["commits"]["per_second"]

    ratios, lags, gaps = [], [], 0
    with site.node("--new-cluster"):
        rate()
        for number in range(bench.options.pairs):
            shutil.rmtree(site.store, ignore_errors=True)
            # An archiver fails at a location that has lost its claim.
            site.store = site.folder / f"store-{number}"
            without = rate() if number % 2 else 0
            with site.archiver():
                archived, ended = rate(), time.monotonic()
                # Commits that were under way when the load ended may still be applied.
                until("the last commit", lambda: f"-{site.applied_index()}-" in site.history())
                lags.append(time.monotonic() - ended)
                gaps += site.history().count("gap")
            ratios.append(archived / (without or rate()))
    yield "16 writers", {"commits, with to without": ratio(ratios, [1] * len(ratios)), "seconds until the last is stored": max(lags), "gaps": gaps}
    site.target("writers keep 0.9 of their rate", statistics.geometric_mean(ratios) >= 0.9)
    site.target("no gap", gaps == 0)


def summary(client: Client) -> list[list[Value]]:
    """The result of SUMMARY, from queries that each end within the harness's time limit."""
    step, count, total = 1_000_000, 0, 0
    for first in range(1, int(str(client.query("SELECT max(id) FROM t")[0][0])) + 1, step):
        rows, changes = client.query(f"{SUMMARY} WHERE id >= {first} AND id < {first + step}")[0]
        count, total = count + int(str(rows)), total + int(str(changes))
    return [[count, total]]


def archive_commits(site: Site, rows: int, commits: int) -> tuple[float, list[list[Value]]]:
    """Archives the node's database and these commits, and deletes the node. Returns the archiver's MiB and the summary."""
    with site.node() as node, site.archiver() as memory:
        client = node.open("app")
        for statement in statements(rows, commits):
            client.execute(*statement)
        expected = summary(client)
    shutil.rmtree(site.folder / "node")
    return memory[0], expected


def restore_file(site: Site, expected: list[list[Value]], *command: str) -> tuple[float, float]:
    """The seconds and the MiB of a command that writes out.db."""
    os.sync()
    measured = site.run(*command)
    with closing(sqlite3.connect(site.folder / "out.db")) as restored:
        if [list(row) for row in restored.execute(SUMMARY)] != expected:
            raise Failure(f"{command[0]} has restored other rows")
    (site.folder / "out.db").unlink()
    return measured


def restore_ours(site: Site, what: str, archiver: float, expected: list[list[Value]]) -> Figures:
    """Restores the archive to a file and to a new node."""
    seconds, memory = restore_file(site, expected, site.program, "export", "--from", str(site.store), "app", "out.db")
    os.sync()
    new = "--new", "node", "--address", site.address
    node_seconds, node_memory = site.run(site.program, "restore", *new, "--from", site.store)
    site.target(f"{what}: under {MEMORY_MIB_MAX} MiB", max(archiver, memory, node_memory) < MEMORY_MIB_MAX)
    with site.node("--memory", "512") as node:
        if summary(node.open("app")) != expected:
            raise Failure("the new node has other rows")
    shutil.rmtree(site.folder / "node")
    return {"archiver, MiB": archiver, "to a file, seconds": seconds, "to a file, MiB": memory, "to a node, seconds": node_seconds, "to a node, MiB": node_memory}


def restore(bench: Bench, site: Site) -> Results:
    rows, what = bench.options.mib * ROWS_PER_MIB, f"{bench.options.mib} MiB, {bench.options.commits} commits"
    with closing(site.database(rows)) as db:
        archiver, expected = archive_commits(site, rows, bench.options.commits)
        ours = restore_ours(site, what, archiver, expected)
        yield what, ours
        with site.replicator() as replicator:
            # Litestream falls behind for minutes if a large log builds up during its first snapshot, or at full speed.
            wait("a snapshot", lambda: any(site.replica.glob("ltx/9/*.ltx")))
            began = time.monotonic()
            for number, statement in enumerate(statements(rows, bench.options.commits)):
                db.execute(*statement)
                time.sleep(max(0, began + number / 2000 - time.monotonic()))
            time.sleep(3)
    (site.folder / "app.db").unlink()
    try:
        their_seconds, their_memory = restore_file(site, expected, litestream(), "restore", "-o", "out.db", site.replica.as_uri())
    except Failure as error:
        # Litestream can lose pages under load. The run still fails, but keeps its figures and goes on to the other parts.
        print(error, file=sys.stderr)
        site.target("a restore by Litestream to compare with", False)
        return
    yield f"{what}, Litestream", {"archiver, MiB": replicator[0], "to a file, seconds": their_seconds, "to a file, MiB": their_memory}
    site.target("a restore no slower than Litestream's", ours["to a file, seconds"] <= their_seconds)


def large_restore(bench: Bench, site: Site) -> Results:
    """Without Litestream 0.5.10, whose restore fails from 1 GiB on."""
    rows, what = bench.options.large_mib * ROWS_PER_MIB, f"{bench.options.large_mib} MiB, {bench.options.commits} commits"
    site.database(rows).close()
    (site.folder / "app.db").unlink()
    archiver, expected = archive_commits(site, rows, bench.options.commits)
    yield what, restore_ours(site, what, archiver, expected)


def idleness(bench: Bench, site: Site) -> Results:
    with site.node("--new-cluster"):
        for number in range(bench.options.databases):
            with closing(Client(site.address)) as client:
                client.call("open", filename=f"db{number}")
                client.execute("CREATE TABLE t(a)")
        with site.archiver():
            time.sleep(2)
            # A request of any kind would now fail, and be logged. The next audit is ten minutes away.
            site.store.rename(site.folder / "away")
            site.store.touch()
            time.sleep(bench.options.seconds * 2)
        requests = (site.folder / "log").read_text().count("try again")
    yield f"{bench.options.databases} idle databases", {"requests": requests}
    site.target("no requests while idle", requests == 0)


@cache
def litestream() -> str:
    prefix = ROOT / "target/tools/litestream"
    if not (prefix / "bin/litestream").exists():
        create = ["micromamba", "create", "--quiet", "--yes", "--prefix", str(prefix), "--override-channels", "--channel", "conda-forge"]
        subprocess.run([*create, "litestream=0.5"], stdout=subprocess.DEVNULL, check=True)
    return str(prefix / "bin/litestream")


PARTS = {"bytes": bytes_per_commit, "writers": cost_for_writers, "restore": restore, "large": large_restore, "idle": idleness}


def arguments(parser: Parser) -> None:
    is_short = "--short" in sys.argv
    parser.shared(runs=1, seconds=2, c_lacks="archive", data=OUT)
    parser.flag("--short", "smaller defaults")
    parser.add_argument("--only", nargs="+", choices=PARTS, default=list(PARTS))
    parser.number("--mib", 256 if is_short else 954, "the database to restore")
    parser.number("--large-mib", 512 if is_short else 9537, "the large one")
    parser.number("--commits", 25_000 if is_short else 100_000, "the commits to restore")
    parser.number("--paced-commits", 1000 if is_short else 2000, "the commits whose bytes count")
    parser.number("--pairs", 5 if is_short else 24, "runs of writers with and without an archiver")
    parser.number("--databases", 10_000, "idle databases")


def run(bench: Bench) -> None:
    def measure(name: str, build: Build) -> Results:
        with bench.servers(build) as cluster:
            yield from PARTS[name](bench, Site(bench, build, cluster))

    if {"bytes", "restore"} & set(bench.options.only):
        litestream()
    for name in bench.options.only:
        bench.compare(partial(measure, name))
