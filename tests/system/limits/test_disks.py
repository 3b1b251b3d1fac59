"""File systems that report no size, full ones, and quotas."""

from contextlib import closing, suppress

import pytest
from harness import Failure, retry, until
from limits.mounts import private_mounts


def test_file_system_without_a_size_is_not_full(cluster):
    disk = cluster.folder / "disk"
    disk.mkdir()
    with private_mounts(f"mount -t ramfs memory {disk}") as wrapper:
        node = cluster.new(wrapper=wrapper, environment={"SQLITE_TMPDIR": str(disk)})
        node.directory = disk / "data"
        client = cluster.join(node).open("app")
        client.execute("CREATE TABLE t(a); INSERT INTO t VALUES(1), (2), (3), (4)")
        client.execute("CREATE TEMP TABLE large AS SELECT zeroblob(18000000) FROM t")
        cluster.program.require("status", "--servers", node.address)


def writes(client):
    with suppress(Failure):
        client.execute("INSERT INTO t VALUES(randomblob(500000))")
        return True
    return False


@pytest.mark.soak
@pytest.mark.parametrize("options", [(), ("--memory", "16")], ids=["in_memory", "with_a_budget"])
@pytest.mark.parametrize("kind", ["ext4", "xfs", "btrfs"])
def test_node_starts_on_full_disk(cluster, kind, options):
    """A sole voter refuses writes, starts and reads after a kill and after a stop, and writes once there is space."""
    node, rows = cluster.new(), 0
    disk = cluster.mount_disk(node, 300, kind)
    with cluster.start(node, "--new-cluster", *options):
        client = node.open("app")
        client.execute("CREATE TABLE t(a); INSERT INTO t VALUES(1)")
        disk.fill()
        while writes(client):
            rows += 1
    for step in ("stop", "write and kill", "read"):
        disk.fill()
        with cluster.start(node):
            client = retry("a connection", lambda: node.open("app"))
            assert client.query("SELECT count(*) FROM t") == [[rows + 1]], "rows on the full disk"
            if step == "write and kill":
                # The next start has to cut a segment whose last block is partly used.
                disk.release()
                until("a write with free space", lambda: writes(node.open("app")))
                rows += 1
            else:
                node.stop()


@pytest.mark.soak
@pytest.mark.parametrize("environment", [{}, {"LIBDQLITE_MEMORY_MIB": "16"}], ids=["in_memory", "with_a_budget"])
@pytest.mark.parametrize("snapshots", [2, 2.6, 3.4, 8])
def test_a_node_without_compression_lives_within_a_quota(cluster, c_host, snapshots, environment):
    """The quota is given in uncompressed snapshots. The database is written three times, with a kill after each."""
    mib, node = 40, cluster.new(host=c_host, environment={"LIBDQLITE_TRACE": "3", **environment})
    disk = cluster.mount_disk(node, 1000, "btrfs")
    # Btrfs frees an extent only as a whole, so a page file counts up to twice.
    disk.set_quota(int(mib * (snapshots + (2 if environment else 0))) + 16)
    fill = """WITH n(i) AS (SELECT ? UNION ALL SELECT i + 1 FROM n LIMIT 32)
        INSERT INTO t SELECT i, printf('%d%-3900s', ?, hex(randomblob(300))) FROM n WHERE 1 ON CONFLICT DO UPDATE SET a = excluded.a"""

    def write(sql, *parameters):
        def attempt():
            with suppress(Failure), closing(node.open("app")) as client:
                client.execute(sql, parameters)
                return True
            return False

        until("a write", attempt)

    for life in range(3):
        with cluster.start(node, "compress=0"):
            write("CREATE TABLE IF NOT EXISTS t(id INTEGER PRIMARY KEY, a)")
            for first in range(0, mib * 256, 32):
                write(fill, first, life)
            assert cluster.query(f"SELECT count(*) FROM t WHERE a LIKE '{life}%'") == [[mib * 256]]
    newest = max(node.directory.glob("snapshot-*[0-9]"), key=lambda it: int(it.name.split("-")[2]))
    is_compressed = newest.read_bytes().startswith(bytes.fromhex("04224d18"))
    assert not is_compressed or "without LZ4 cannot read" in node.log()
    assert snapshots < 8 or not is_compressed
