"""The node, embedding and `dqlite-run` on a SQLite with its own assertions, which end the process if its interfaces are misused."""

import os
import signal
import subprocess
import sys

import pytest
from harness import ROOT
from harness.scripts import run_script
from harness.tools import TARGET
from programs.support import HERE, Programs, finish

pytestmark = pytest.mark.soak

ORACLE = ROOT / "tests/system/oracle/run"
MISUSE = """
import ctypes
sqlite = ctypes.CDLL("libsqlite3.so.0")
sqlite.sqlite3_mutex_alloc.restype = ctypes.c_void_p
sqlite.sqlite3_mutex_leave(ctypes.c_void_p(sqlite.sqlite3_mutex_alloc(1)))
"""


@pytest.fixture(scope="session")
def asserting_sqlite(online):
    folder = TARGET / "tools/asserting-sqlite"
    folder.mkdir(parents=True, exist_ok=True)
    script = """
        "$root/tools/sqlite-source" "$(rustc -vV | sed -n 's/^host: //p')" .
        [ libsqlite3.so.0 -nt sqlite3.c ] || {
            cc -shared -fPIC -O1 -DSQLITE_DEBUG -DSQLITE_ENABLE_API_ARMOR -include "$root/mk/sqlite-options.h" \
                -Wl,-soname,libsqlite3.so.0 -o partial sqlite3.c -lm
            mv partial libsqlite3.so.0
        }"""
    with online():
        subprocess.run(["flock", folder, "sh", "-ec", script], cwd=folder, env={**os.environ, "root": str(ROOT)}, check=True)
    return folder / "libsqlite3.so.0"


def test_a_misuse_ends_the_process(asserting_sqlite, folder):
    def status(**variables):
        return subprocess.run([sys.executable, "-c", MISUSE], cwd=folder, env={**os.environ, **variables}, check=False).returncode

    assert (status(), status(LD_PRELOAD=str(asserting_sqlite))) == (0, -signal.SIGABRT)


@pytest.mark.parametrize("subject", [[], ["--embedded", TARGET / "debug/examples/liboracle_host.so"]], ids=["node", "embedded"])
def test_the_oracle_breaks_no_assertion(asserting_sqlite, dist, size, subject):
    run_script(ORACLE, dist, "--sqlite", asserting_sqlite, "--seconds", size("seconds", 120), *subject)


def test_programs_break_no_assertion(asserting_sqlite, cluster, dist, size):
    cluster.grow(1, "--pages", "write", environment={"LD_PRELOAD": str(asserting_sqlite)})
    programs = Programs(cluster, dist)
    preloaded = {"LD_PRELOAD": f"{programs.vfs} {asserting_sqlite}"}

    def python(script, *words):
        return programs.output(sys.executable, "-c", f"import sqlite3, sys; db = sqlite3.connect(sys.argv[1]); {script}", *words, **preloaded)

    bank = programs.stub("bank")
    assert python("print(db.execute(\"SELECT sqlite_compileoption_used('DEBUG')\").fetchone())", bank) == "(1,)\n"
    done = programs.run(sys.executable, HERE / "assumptions.py", programs.stub("exact"), programs.stub("provisional", "?provisional"), **preloaded)
    assert done.returncode == 0, done.stderr
    rows = "".join(f"INSERT INTO accounts VALUES({number}, 100, '');" for number in range(50))
    python("db.executescript(sys.argv[2])", bank, f"CREATE TABLE accounts(id INTEGER PRIMARY KEY, money INTEGER, text TEXT); {rows}")
    seconds = size("seconds", 120)
    running = [programs.start("transfers.py", bank, str(seconds), str(kib), DQLITE_CACHE_KIB=str(kib), **preloaded) for kib in (12, 40, 8000)]
    assert sum(int(finish(program, seconds + 60).split()[0]) for program in running) >= 10
    assert python("print(db.execute('PRAGMA integrity_check').fetchall())", bank) == "[('ok',)]\n"
