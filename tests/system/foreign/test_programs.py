"""dqlite-node and dqlite-run of another architecture."""

import sqlite3
import subprocess
from contextlib import closing

import pytest
from harness import NodeProgram

pytestmark = [pytest.mark.soak, pytest.mark.special_build("make soak-arm64")]

WRITE = "CREATE TABLE t(a, b, c); INSERT INTO t VALUES(72623859790382856, 1.5, randomblob(300000))"
READ = "SELECT a, b, length(c) FROM t"
ROW = (72623859790382856, 1.5, 300000)


def check_sqlite_program(foreign, node, stub):
    stub.write_text(f"dqlite://{node.address}/app\n")
    program = [foreign.built / "dqlite-run", foreign.run, foreign.built / "sql", stub]
    _, printed = (subprocess.check_output([*program, sql], env=foreign.environment, text=True, timeout=300) for sql in (WRITE, READ))
    assert printed == "|".join(map(str, ROW)) + "\n"
    assert node.open("app").query(READ) == [list(ROW)]


def test_a_program_on_a_node_of_this_machine(cluster, foreign, c_host, folder):
    check_sqlite_program(foreign, cluster.add(host=c_host, environment={"LIBDQLITE_PAGES": "write"}), folder / "app.db")


def test_the_server_with_a_program_status_and_backup(cluster, foreign, folder):
    server = NodeProgram([foreign.run, foreign.built / "dqlite-node"], foreign.environment)
    (node,) = cluster.grow(1, "--pages", "write", host=server)
    check_sqlite_program(foreign, node, folder / "app.db")
    assert node.address in server.require("status", "--servers", node.address)
    server.require("backup", "--servers", node.address, "app", folder / "backup.db")
    with closing(sqlite3.connect(folder / "backup.db")) as backup:
        assert backup.execute(READ).fetchall() == [ROW]
    node.stop()
