"""The memory of deleted rows returns to the system."""

import pytest
from harness import until
from harness.probes import has_thread, status_mib

MIB = 128


@pytest.mark.full
def test_memory_returns_when_a_slow_snapshot_was_the_last_to_use_the_pages(cluster, c_host, disk_faults):
    hangs = cluster.folder / "hangs"
    faults = {"LD_PRELOAD": str(disk_faults), "DISK_HANGS": str(hangs), "DISK_HANGS_THREAD": "dqlite-snapshot"}
    node = cluster.start(cluster.new("snapshot=32,32", host=c_host, environment=faults))
    client = node.open("app")
    client.execute("CREATE TABLE t(a)")
    for _ in range(MIB // 8):
        client.execute("WITH n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n LIMIT 2048) INSERT INTO t SELECT randomblob(3600) FROM n")
    until("the end of earlier snapshots", lambda: not has_thread(node.pid, "dqlite-snapshot"))
    hangs.touch()

    def starts_a_snapshot():
        client.execute("INSERT INTO t VALUES(randomblob(500000))")
        return has_thread(node.pid, "dqlite-snapshot")

    until("a snapshot", starts_a_snapshot)
    client.execute("DROP TABLE t")
    client.execute("VACUUM")
    # A thread that is still freeing other memory would return these pages too.
    until("the end of other threads that free memory", lambda: not has_thread(node.pid, "dqlite-drop"))
    assert status_mib(node.pid, "RssAnon") > MIB * 3 / 4, "the snapshot's pages"
    hangs.unlink()
    until("the return of the snapshot's pages", lambda: status_mib(node.pid, "RssAnon") < MIB / 2)
