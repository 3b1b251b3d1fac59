"""Under cowsql's names, snapshots need no LZ4, which a build of cowsql may lack."""

from pathlib import Path

import pytest
from harness import Node, free_address, until
from harness.tools import library

LZ4_FRAME = bytes.fromhex("04224d18")


@pytest.fixture
def start(dist, folder):
    """Starts cowsql_host.c in `folder/data`, on the library under test or on the named one."""
    source = str(Path(__file__).with_name("cowsql_host.c"))
    program = library.Library(str(dist), family="cowsql").compile(source, str(folder / "host"), str(folder))
    (folder / "data").mkdir()

    def start(api, address, name=dist):
        chosen = library.Library(str(name), family="cowsql")
        return Node(chosen.command([program, api, address, str(folder / "data")]), chosen.environment(), folder / "data", address)

    return start


def write_until_snapshot(node):
    """Returns the first bytes of that snapshot."""
    node.wait_for_leader()
    client, before = node.open("app"), set(node.directory.glob("snapshot-*[0-9]"))
    client.execute("CREATE TABLE IF NOT EXISTS t AS SELECT 0 AS a")

    def write():
        for _ in range(20):
            client.execute("UPDATE t SET a = randomblob(16000)")
        return set(node.directory.glob("snapshot-*[0-9]")) - before

    until("a snapshot", write, 300)
    node.end_input()
    return (set(node.directory.glob("snapshot-*[0-9]")) - before).pop().read_bytes()[:4]


def assert_has_row(node):
    node.wait_for_leader()
    assert node.open("app").query("SELECT length(a) FROM t") == [[16000]]


@pytest.mark.shipped
def test_a_node_reads_a_compressed_snapshot_and_writes_one_for_cowsql(start, c_host, debian, folder):
    address = free_address()
    with c_host.start(folder / "data", address, "snapshot=8,8") as node:
        assert write_until_snapshot(node) == LZ4_FRAME
    with start("node", address) as node:
        assert_has_row(node)
        assert write_until_snapshot(node) != LZ4_FRAME
    debian("cowsql")
    with start("node", address, "cowsql") as node:
        assert_has_row(node)


@pytest.mark.shipped
def test_a_server_does_not_compress(start):
    with start("server", free_address()) as node:
        assert write_until_snapshot(node) != LZ4_FRAME
