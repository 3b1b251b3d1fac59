"""Ordinary programs on a cluster of three, through libdqlitevfs.so."""

import subprocess
import sys

import pytest
from harness import compile_shim
from harness.waiting import TIMEOUT
from programs.support import HERE, finish

pytestmark = [pytest.mark.check, pytest.mark.shipped]


@pytest.mark.smoke
def test_the_shell_works_as_on_a_file(three, programs, folder):
    def shell(*words, **more):
        return programs.run("sqlite3", *words, **more).stdout

    stub, outputs = programs.stub("shell"), []
    for database, preloaded in (("reference", False), (stub, True)):
        (folder / "local.db").unlink(missing_ok=True)
        printed = programs.output("sqlite3", database, preloaded=preloaded, text=(HERE / "statements.sql").read_text())
        outputs.append((printed, dump := shell(database, ".dump", preloaded=preloaded)))
    assert outputs[0] == outputs[1]
    shell(stub, ".backup copy")
    assert shell("copy", ".dump", preloaded=False) == dump
    restored = programs.stub("restored")
    shell("copy", "PRAGMA journal_mode = WAL", preloaded=False)
    assert shell(restored, ".restore copy", ".dump") == dump
    assert shell(restored, ".dump") == dump


def test_ordinary_files_keep_their_locks(programs, folder):
    programs.output(sys.executable, HERE / "ordinary.py", folder)


def test_a_library_with_sqlite_compiled_in_keeps_its_calls(three, programs, folder):
    code = "import ctypes, sqlite3, sys; print(sqlite3.connect(sys.argv[1]).execute('SELECT 1').fetchall(), ctypes.CDLL(sys.argv[2]).open_with_own())"
    assert programs.run(sys.executable, "-c", code, programs.stub("system"), compile_shim(HERE / "compiled_in.c", folder)).stdout == "[(1,)] 4242\n"


def test_attached_databases_commit_together_or_not_at_all(three, programs, folder):
    done = programs.run(sys.executable, HERE / "attached.py", three.url("attached0"), three.url("attached1"), folder / "attached")
    # Half a commit must not look like a rollback.
    half = "disk I/O error\nnot committed, committed\n"
    assert done.stdout == "[1, 1]\nunable to open database file\n[1, 0]\n" + half + "abort due to ROLLBACK\nold, committed\n"


def test_a_copy_to_a_temporary_table_blocks_no_writer(three, programs):
    code = (
        "import sqlite3, sys; a, b = (sqlite3.connect(sys.argv[1], isolation_level=None, timeout=0) for _ in range(2)); "
        "a.executescript('CREATE TABLE t(n); INSERT INTO t VALUES(1); BEGIN; CREATE TEMP TABLE x AS SELECT n FROM t'); "
        "b.execute('INSERT INTO t VALUES(2)')"
    )
    programs.output(sys.executable, "-c", code, programs.stub("temporary", "?wait=0"))


def test_stubs_open_after_sqlite_was_shut_down(three, programs):
    code = (
        "import ctypes, sqlite3, sys; tables = lambda: sqlite3.connect(sys.argv[1]).execute('SELECT count(*) FROM sqlite_master').fetchone(); "
        "print(tables(), ctypes.CDLL('libsqlite3.so.0').sqlite3_shutdown(), tables())"
    )
    assert programs.output(sys.executable, "-c", code, programs.stub("shut_down")) == "(0,) 0 (0,)\n"


def test_a_daemon_that_closes_all_descriptors_keeps_its_files(three, programs):
    programs.output(sys.executable, HERE / "daemon.py", programs.stub("daemon"))


def test_commits_succeed_after_the_stub_was_moved(three, programs):
    finish(programs.start("moved.py", programs.stub("moved")))


def test_refusals_name_their_cause(programs):
    def query(stub):
        return "sqlite3", stub, "SELECT 1 FROM t"

    nowhere, long = programs.stub("nowhere", servers="127.0.0.1:1"), programs.stub("long", servers=",".join(["127.0.0.1:1"] * 50))
    assert "no leader found" in programs.run(*query(nowhere)).stderr
    assert "no server" in programs.run(*query(programs.stub("nobody", servers=""))).stderr
    assert "expected a stub of at most 511 bytes" in programs.run(*query(long)).stderr
    assert "file is not a database" in programs.run(*query(nowhere), preloaded=False).stderr
    with open("/dev/full", "w") as full:
        assert subprocess.run(query(long), env=programs.environment(), stderr=full, timeout=TIMEOUT).returncode == 1


@pytest.mark.full
def test_transfers_keep_the_sum_with_any_cache(three, programs, size):
    database, seconds = programs.stub("bank"), size("seconds", 6)
    rows = "".join(f"INSERT INTO accounts VALUES({number}, 100, '');" for number in range(50))
    programs.output("sqlite3", database, text=f"CREATE TABLE accounts(id INTEGER PRIMARY KEY, money INTEGER, text TEXT); {rows}")
    running = [programs.start("transfers.py", database, str(seconds), str(seed), DQLITE_CACHE_KIB=str(kib)) for seed, kib in enumerate((12, 40, 8000, 8000))]
    assert sum(int(finish(program, seconds + TIMEOUT).split()[0]) for program in running) >= 10
    assert programs.run("sqlite3", database, "PRAGMA integrity_check").stdout == "ok\n"
