"""Nodes of another architecture in clusters with this machine's and with the C library's, and on each other's directories."""

from contextlib import closing

import pytest
from foreign.builds import Foreign
from harness import Failure, retry

pytestmark = [pytest.mark.soak, pytest.mark.special_build("make soak-arm64")]

# None of them reads the same in the other byte order, or cut to 32 bits.
IDS = [1, 0x0102030405060708, 0x7F00000000000003]
VALUES = [-0x0102030405060708, 1.1e-300, "grüße \U0001f980", bytes(range(256)) * 40, None]
SNAPSHOT_EVERY = 16


def start(cluster, number, host, trailing=SNAPSHOT_EVERY):
    return cluster.start(number, f"snapshot={SNAPSHOT_EVERY},{trailing}", host=host)


def write_at(cluster, rows, which, count=3):
    """Makes this node the leader. It adds to `rows`, and has them all."""
    node, new = cluster[which], [[(len(rows) + n + 1) << 33, *VALUES] for n in range(count)]

    def work(leader):
        if leader is not node:
            leader.call("transfer", id=node.id)
            return False
        with closing(leader.open("db")) as client:
            for row in new:
                client.execute("INSERT OR REPLACE INTO t VALUES(?, ?, ?, ?, ?, ?)", row)
            return client.query("SELECT * FROM t")

    rows += new
    assert cluster.on_leader(work, retry=Failure) == rows


def form(cluster, hosts, trailing=SNAPSHOT_EVERY):
    """The second node gets the first one's snapshot, and sends one to the third. Each leads. Returns the rows."""
    for node_id in IDS:
        cluster.new("latency=100").id = node_id
    first, rows = start(cluster, 1, hosts[0], trailing), []
    client = retry("the first leader", lambda: first.open("db"))
    client.execute("CREATE TABLE t(id INTEGER PRIMARY KEY, a, b, c, d, e); CREATE TABLE counter AS SELECT 0 AS n")
    for _ in range(trailing + 4 * SNAPSHOT_EVERY):
        client.execute("UPDATE counter SET n = n + 1")
    for number in 2, 3:
        write_at(cluster, rows, number - 1)
        cluster.assign(start(cluster, number, hosts[number - 1]), "voter")
    for number in 3, 1, 2:
        write_at(cluster, rows, number)
    return rows


def replace(cluster, rows, number, host, trailing=SNAPSHOT_EVERY):
    """Kills a node. Another library goes on with its directory, and leads until it has made a snapshot."""
    cluster.kill(number)
    write_at(cluster, rows, cluster.running()[0])
    start(cluster, number, host, trailing)
    write_at(cluster, rows, number, SNAPSHOT_EVERY + 1)


def test_with_this_machines_libraries(cluster, foreign, c_host, c_library):
    rows = form(cluster, [c_host, foreign, c_library])
    for host in foreign, c_library, foreign:
        replace(cluster, rows, 2, host)


# 1.11 keeps at least 1,024 entries. Its snapshots hold a WAL, in the machine's byte order.
@pytest.mark.parametrize(("release", "trailing"), [("bookworm", 1024), ("sid", SNAPSHOT_EVERY)], ids=["bookworm", "sid"])
def test_with_the_c_library_of_that_architecture(cluster, foreign, c_host, debian, release, trailing):
    debian(f"{release}-{foreign.arch}")
    packaged = Foreign(foreign.arch, foreign.built, release)
    rows = form(cluster, [packaged, foreign, c_host], trailing)
    replace(cluster, rows, 1, foreign)
    replace(cluster, rows, 1, packaged, trailing)
