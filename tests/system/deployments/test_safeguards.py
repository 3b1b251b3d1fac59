"""The defaults in which dqlite-node differs from other hosts: who may use a loopback port, and DROP TABLE."""

import os
import shutil
from pathlib import Path
from tempfile import TemporaryDirectory

import pytest
from harness import Missing, NodeProgram, compile_shim, free_address

OWNER, OTHER = 9001, 9002
CANNOT_TELL = "the system does not tell who they are"


@pytest.fixture
def users(cluster):
    """The program as the node's user and as another, and a directory for the node."""
    if os.geteuid() or not shutil.which("setpriv"):
        raise Missing("only root can give files away")
    # Other users may not enter the workspace.
    with TemporaryDirectory(dir="/tmp") as name:
        volume = Path(name)
        os.chown(volume, OWNER, OWNER)
        volume.chmod(0o755)
        copy = shutil.copy(cluster.program.command[0], volume)
        programs = [
            NodeProgram(["setpriv", f"--reuid={user}", f"--regid={OWNER}", "--clear-groups", copy], cluster.program.environment, volume)
            for user in (OWNER, OTHER)
        ]
        yield *programs, volume / "data"


def test_a_loopback_port_admits_other_users_only_on_request(cluster, users) -> None:
    owner, other, data = users
    address = free_address()
    with owner.serve(data, address, "--address", address, "--new-cluster") as node:
        owner.sql(address, "CREATE TABLE t AS SELECT 'private'")
        assert "private" in cluster.program.sql(address, "SELECT * FROM t"), "root"
        refused = other.run("sql", "--servers", address, "app", "SELECT * FROM t")
        assert (refused.returncode, refused.stdout) == (1, "")
        assert f"expected root or the node's user {OWNER}, found user {OTHER}" in refused.stderr and "--insecure" in refused.stderr
        assert "unknown: the cluster could not be asked: expected root or" in other.run("status", "--servers", address).stdout
        assert CANNOT_TELL not in node.output()
        node.stop()
    for options in (["--insecure"], []):
        with owner.serve(data, address, *options) as node:
            assert "private" in other.sql(address, "SELECT * FROM t"), options
            node.stop()


def test_a_node_starts_and_says_so_where_the_system_does_not_tell_a_sockets_owner(users) -> None:
    owner, other, data = users
    address = free_address()
    shim = compile_shim(Path(__file__).with_name("no_netlink.c"), data.parent)
    with owner.serve(data, address, "--address", address, "--new-cluster", environment={"LD_PRELOAD": str(shim)}) as node:
        other.sql(address, "CREATE TABLE t(a)")
        node.wait_for(CANNOT_TELL)
        assert node.output().count(CANNOT_TELL) == 1


def test_a_migration_that_would_delete_child_rows_fails_until_it_turns_foreign_keys_off(cluster) -> None:
    address = cluster.add().address
    cluster.execute("CREATE TABLE users(id INTEGER PRIMARY KEY); CREATE TABLE orders(user REFERENCES users ON DELETE CASCADE)")
    cluster.execute("INSERT INTO users VALUES(1); INSERT INTO orders VALUES(1), (1)")
    migration = """BEGIN; CREATE TABLE new(id INTEGER PRIMARY KEY, name); INSERT INTO new SELECT id, '' FROM users;
        DROP TABLE users; ALTER TABLE new RENAME TO users; COMMIT"""
    refused = cluster.program.run("sql", "--servers", address, "app", migration)
    assert refused.returncode == 1 and 'DROP TABLE "users" would delete or change the rows of "orders"' in refused.stderr
    cluster.program.require("sql", "--servers", address, "--no-foreign-keys", "app", migration)
    assert cluster.query("SELECT count(*) FROM orders JOIN users ON id = user WHERE name = ''") == [[2]]
    cluster.execute("DELETE FROM users")
    assert cluster.query("SELECT count(*) FROM orders") == [[0]]
