"""File systems that report no size, and full ones."""

from contextlib import suppress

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
