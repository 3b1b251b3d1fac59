"""What `make static-musl` built: the archive in C programs, and dqlite-node in an empty root. `make musl-test` runs all of these."""

import os
import re
import shutil
import sqlite3
import subprocess
from contextlib import ExitStack, closing
from pathlib import Path

import pytest
from harness import ROOT, Failure, Missing, Node, NodeProgram, free_address, require, until
from harness.probes import has_seeded_bugs, status_mib
from harness.waiting import TIMEOUT

SOURCES = Path(__file__).resolve().parent / "musl"

# Statements for each extension of Debian's SQLite, and the result of the last one.
FEATURES = {
    "CREATE VIRTUAL TABLE f5 USING fts5(a); INSERT INTO f5 VALUES('static build'); SELECT rowid AS it FROM f5('build')": "1",
    "CREATE VIRTUAL TABLE f4 USING fts4(a); INSERT INTO f4 VALUES('a b'); SELECT rowid AS it FROM f4 WHERE a MATCH '(a OR c) AND b'": "1",
    "CREATE VIRTUAL TABLE r USING rtree(id, x0, x1); INSERT INTO r VALUES(7, 0, 2); SELECT id AS it FROM r WHERE x0 < 1 AND x1 > 1": "7",
    "SELECT pow(2, 10) || soundex('Robert') || json_extract('[4, 5]', '$[1]') AS it": "1024.0R1635",
    "SELECT count(*) > 0 AS it FROM dbstat": "1",
    "SELECT x'61' LIKE 'a' AS it": "0",
    "SELECT sqlite_compileoption_used('SECURE_DELETE') AS it": "1",
}


def output(*command, **options):
    done = subprocess.run(command, stdin=subprocess.DEVNULL, capture_output=True, text=True, timeout=5 * TIMEOUT, check=False, **options)
    if done.returncode:
        raise Failure(f"{' '.join(map(str, command))} exited with {done.returncode}: {done.stdout}{done.stderr}")
    return done.stdout


@pytest.mark.shipped
def test_symbols(musl):
    """The library defines the API alone: no malloc, unwinder or SQLite that could clash with the program's."""
    listed = output("readelf", "--wide", "--syms", musl.dist / "libdqlite.a")
    defined = set(re.findall(r" (?:GLOBAL|WEAK) +\w+ +(?:\[\w+\] +)?(?:\d+|COM|ABS) (\S+)", listed))
    expected = set(re.findall(r"^dqlite_\w+", (ROOT / "include/symbols.txt").read_text(), re.MULTILINE))
    assert expected and defined == expected, defined ^ expected
    assert " UND sqlite3_open_v2\n" in listed
    program = output("readelf", "--wide", "--program-headers", "--dynamic", musl.dist / "dqlite-node")
    assert "INTERP" not in program and "NEEDED" not in program, program


@pytest.mark.shipped
def test_no_file_has_seeded_bugs(musl):
    assert not [name for name in ("libdqlite.a", "dqlite-node") if has_seeded_bugs(musl.dist / name)]


@pytest.mark.soak
@pytest.mark.special_build("make musl-test")
def test_memory_functions(musl):
    command = musl.compile(SOURCES / "string_test.c", "-O2", "-fno-builtin", "-fno-tree-loop-distribute-patterns", ROOT / "tools/musl/string.c")
    assert output(*command) == "DONE\n"


@pytest.mark.parametrize("linking", ["pkg_config", "plain", "gc_sections", "gold"])
@pytest.mark.soak
@pytest.mark.special_build("make musl-test")
def test_panic(musl, linking):
    """`plain` has only the flags that go-dqlite passes."""
    if linking == "gold":
        require(f"{musl.cpu}-linux-gnu-ld.gold")
    plain = [f"-I{musl.dist}/include", f"-I{musl.dist}/sqlite", f"-L{musl.dist}", f"-L{musl.dist}/sqlite", "-ldqlite", "-lsqlite3"]
    flags = {"pkg_config": musl.flags(), "plain": plain, "gc_sections": [*plain, "-Wl,--gc-sections"], "gold": [*musl.flags(), "-fuse-ld=gold"]}
    assert output(*musl.compile(SOURCES / "panic.c", "-Wl,--wrap=clock_gettime", *flags[linking])) == "caught\ncaught\nworks\n"


@pytest.mark.soak
@pytest.mark.special_build("make musl-test")
def test_allocators(musl):
    assert output(*musl.compile(SOURCES / "allocators.c", "-Wl,--wrap=malloc", *musl.flags())) == "library\nprogram\n"


@pytest.mark.soak
@pytest.mark.special_build("make musl-test")
def test_small_stack(musl, folder):
    """The restored database has a schema that SQLite parses and checks by deep recursion."""
    with closing(sqlite3.connect(folder / "app.db")) as db:
        chain = " + ".join(["a"] * 900)
        db.executescript(f"CREATE TABLE t(a CHECK({chain} >= 0)); CREATE INDEX i ON t({chain}); INSERT INTO t VALUES(1)")
    for name in ("node", "server"):
        (folder / name).mkdir()
    said = output(*musl.compile(SOURCES / "small_stack.c", *musl.flags()), free_address(), folder / "app.db", folder / "node", folder / "server")
    assert "app" in said and said.endswith("DONE\n"), said


@pytest.mark.shipped
def test_host(musl, folder):
    """A C program serves statements that recurse deeply in SQLite."""
    command, address = musl.compile(ROOT / "tools/host.c", *musl.flags()), free_address()
    (folder / "one").mkdir()
    with Node([*command, "1", address, str(folder / "one")], {}, folder / "one", address) as node:
        node.wait_for_leader()
        assert node.open("app").query(f"SELECT printf('%.20000c', 'a') LIKE '{'%a' * 20000}', {' + '.join(['1'] * 900)}") == [[1, 900]]
        node.stop()


@pytest.mark.soak
@pytest.mark.special_build("make musl-test")
def test_cowsql(musl, folder):
    source = folder / "version.c"
    source.write_text("#include <cowsql.h>\nint main(void) { return cowsql_version_number() <= 0; }\n")
    output(*musl.compile(source, *musl.flags("cowsql")))


@pytest.mark.shipped
def test_empty_root(musl, folder):
    """A cluster with TLS and the commands, in a root that has nothing but the program. An emulator is too slow for more than one node."""
    enter = ["unshare", *["--map-root-user"] * (os.geteuid() != 0)]
    if not shutil.which("unshare") or subprocess.run([*enter, "--root=/", "true"], capture_output=True, check=False).returncode:
        raise Missing("the root cannot be changed")
    root = folder / "root"
    root.mkdir()
    for program in (*musl.emulator, musl.dist / "dqlite-node"):
        shutil.copy(program, root)
    program = [shutil.which(enter[0]), *enter[1:], f"--root={root}", *(f"/{Path(name).name}" for name in musl.emulator), "/dqlite-node"]
    restored, *addresses = (free_address() for _ in range(2 if musl.emulator else 4))
    tls = ["--cert", "/certs/1.crt", "--key", "/certs/1.key"]
    cluster = ["--servers", ",".join(addresses), *tls, "--timeout", "60"]

    def run(*arguments, **environment):
        return output(*program, *arguments, env=environment)

    def sql(text, database="app", at=cluster):
        return run("sql", *at, "--format", "csv", database, text).splitlines()[-1]

    server = NodeProgram(program, {})
    run("certificate", "--dir", "/certs", "127.0.0.1")
    with ExitStack() as running:

        def serve(name, address, *options):
            return running.enter_context(server.serve(Path("/", name), address, "--address", address, *options, log_name=folder / name))

        nodes = [serve("a", addresses[0], *tls, "--new-cluster")]
        nodes += [serve(name, address, *tls, "--join", addresses[0]) for name, address in zip("bc", addresses[1:])]
        server.wait_until_healthy(addresses, *tls, "--timeout", "60")
        printed = run("sql", *cluster, "--format", "csv", "app", "; ".join(FEATURES))
        assert printed.split() == [word for expected in FEATURES.values() for word in ("it", expected)], printed
        # More than SQLite sorts in memory, so it needs a temporary file.
        rows = "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 3000)"
        assert sql(f"{rows} SELECT count(DISTINCT randomblob(3000)) FROM n") == "3000"
        run("backup", *cluster, "app", "/app.db")
        with closing(sqlite3.connect(root / "app.db")) as backup:
            assert backup.execute("SELECT c0 FROM f5_content").fetchall() == [("static build",)]
        run("load", *cluster, "copy", "/app.db", TMPDIR="/")
        assert sql("INSERT INTO f5 VALUES('second build'); SELECT count(*) FROM f5('build')", "copy") == "2"
        nodes[0].stop()
        run("check", "/a")
        run("restore", "--new", "/d", "--address", restored, "app=/app.db")
        serve("d", restored)
        assert sql("SELECT id FROM r", at=["--servers", restored, "--timeout", "60"]) == "7"
    assert {path.name for path in root.iterdir()}.isdisjoint({"dev", "etc", "proc", "tmp"})


@pytest.mark.soak
@pytest.mark.special_build("make musl-test")
def test_memory_returns(musl, folder):
    """The memory of deleted data goes back to the system, in a C program and in dqlite-node. Not under an emulator."""
    address = free_address()
    for name, command in [
        ("in-host", [*musl.compile(ROOT / "tools/host.c", *musl.flags()), "1", address, str(folder / "in-host")]),
        ("in-node", [str(musl.dist / "dqlite-node"), "--data", str(folder / "in-node"), "--address", address, "--new-cluster"]),
    ]:
        (folder / name).mkdir()
        with Node(command, {}, folder / name, address) as node:
            node.wait_for_leader()
            client = node.open("app")
            client.execute("CREATE TABLE small(a); CREATE TABLE large(a)")
            for table, rows in [("small", 512), ("large", 1536)] * 16:
                numbers = f"WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < {rows})"
                client.execute(f"{numbers} INSERT INTO {table} SELECT randomblob(3600) FROM n")
            assert status_mib(node.pid, "RssAnon") >= 128
            for statement in ("UPDATE small SET a = randomblob(3600)", "DROP TABLE large", "VACUUM", "DELETE FROM small", "VACUUM"):
                client.execute(statement)
            until(f"less than 64 MiB in {name}", lambda node=node: status_mib(node.pid, "RssAnon") < 64)
