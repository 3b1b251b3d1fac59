"""The work of a node that joins, counted in system calls and snapshots."""

import pytest

from harness import require, until

PAGES_PER_MIB = 256


def fill(node, mib):
    client = node.open("app")
    client.execute("CREATE TABLE t(a)")
    for _ in range(mib):
        client.execute("INSERT INTO t VALUES(randomblob(1 << 20))")


def with_metrics(cluster, number):
    return {"LIBDQLITE_METRICS": cluster.metrics_address(number)}


def snapshots(cluster, node, outcome):
    return sum(count for name, count in cluster.metrics(node).items() if name.startswith("dqlite_snapshots_total") and outcome in name)


def test_snapshot_install_grows_the_heap_by_many_pages_at_a_time(cluster, c_host):
    require("strace")
    mib, calls = 4, cluster.folder / "calls"
    leader = cluster.join(cluster.new("snapshot=4,4", host=c_host, environment=with_metrics(cluster, 1)))
    fill(leader, mib)
    earlier = snapshots(cluster, leader, "taken")

    def is_compacted():
        cluster.execute("INSERT INTO t VALUES(1)")
        return snapshots(cluster, leader, "taken") >= earlier + 3

    until("a log without the large rows", is_compacted)
    strace = ["strace", "--daemonize", "--follow-forks", "--trace=mprotect", "-o", str(calls)]
    joiner = cluster.join(cluster.new(host=c_host, environment=with_metrics(cluster, 2), wrapper=strace))
    until("the snapshot's install", lambda: snapshots(cluster, joiner, "received") > 0)
    joiner.stop()
    assert 0 < calls.read_text().count("mprotect(") < mib * PAGES_PER_MIB / 2


@pytest.mark.soak
@pytest.mark.parametrize("has_new_term", [False, True])
def test_joining_node_writes_no_large_snapshot_until_it_has_caught_up(cluster, c_host, has_new_term):
    leader = cluster.join(cluster.new(host=c_host))
    fill(leader, 150)
    if has_new_term:
        cluster.transfer(cluster.join(cluster.new(host=c_host)))
    joiner = cluster.join(cluster.new(host=c_host, environment=with_metrics(cluster, 3 if has_new_term else 2)))
    until("a snapshot of most rows", lambda: cluster.metrics(joiner)["dqlite_snapshot_bytes"] > 75 << 20)
    assert snapshots(cluster, joiner, "received") == 0
    assert snapshots(cluster, joiner, "taken") <= 2, "one of up to 16 MiB, and one at the end"
