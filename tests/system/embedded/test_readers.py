"""Local readers in a process of their own, which the node's limits and a fork need."""

import os
import subprocess
import sys

import pytest

START = """
import ctypes, os, sqlite3, sys, time
host = ctypes.CDLL(sys.argv[1])
host.oracle_start.restype, host.oracle_database.restype = ctypes.c_void_p, ctypes.c_char_p
node = ctypes.c_void_p(host.oracle_start(b"data"))
connect = lambda: sqlite3.connect(host.oracle_database(node, 1), isolation_level=None)
total = lambda db: db.execute("SELECT sum(n) FROM t").fetchall()[0][0]
writer = connect()
writer.execute("CREATE TABLE t AS WITH s(i) AS (VALUES (1) UNION SELECT i + 1 FROM s LIMIT 500) SELECT 0 AS n, zeroblob(3000) FROM s")
reader = connect()
reader.execute("PRAGMA cache_size = 10")
"""

OLD_READER = """
idle = connect()
reader.execute("BEGIN")
assert total(reader) == total(idle) == 0
try:
    while total(reader) == 0:
        writer.execute("UPDATE t SET n = n + 1")
        time.sleep(0.05)
    sys.exit("the transaction has changed its version")
except sqlite3.OperationalError:
    reader.rollback()
assert "no longer kept" in reader.execute("PRAGMA dqlite_status").fetchall()[0][0]
assert total(reader) == total(idle) == total(writer) > 0
"""

# The child's copy of the node has a lease that never ends.
FORK = """
assert total(reader) == 0
written, tell = os.pipe()
if os.fork() == 0:
    os.close(tell)
    os.read(written, 1)
    os._exit([total(reader), total(connect())] != [500, 500])
writer.execute("UPDATE t SET n = 1")
os.close(tell)
assert os.wait()[1] == 0
"""


def run(script, examples, folder, variables):
    command = [sys.executable, "-c", START + script + "host.oracle_stop(node)", examples / "liboracle_host.so"]
    subprocess.run(command, cwd=folder, env=os.environ | variables, check=True, timeout=120)


@pytest.mark.parametrize("budget", [{}, {"LIBDQLITE_MEMORY_MIB": "16", "LIBDQLITE_TEST_CACHE_PAGES": "16"}], ids=["in_memory", "budget"])
def test_an_old_local_reader_is_interrupted_and_an_idle_one_is_not(examples, folder, budget):
    run(OLD_READER, examples, folder, {"LIBDQLITE_OLD_READER_GRACE_MS": "1000", "LIBDQLITE_OLD_READER_MIB_MAX": "1"} | budget)


def test_a_forked_child_does_not_read_its_copy_of_the_replica(examples, folder):
    run(FORK, examples, folder, {})
