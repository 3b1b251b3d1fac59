"""A clean stop leaves every acknowledged commit in the archive and on the node's disk, or logs an error."""

import signal
from contextlib import suppress

import pytest
from harness import ROOT, Failure, compile_shim, until

UNARCHIVED = "may not be in the archive"
OFF_DISK = "disk may lack acknowledged commits"


def start(cluster, archive, count):
    """With this interval, only a stop stores later commits."""
    nodes = cluster.grow(count, "--archive", archive.store.location, "--archive-interval", "1h")
    until("the first base", lambda: "has all since" in cluster.run("status").stdout)
    cluster.execute("CREATE TABLE IF NOT EXISTS t(a PRIMARY KEY)")
    return nodes


@pytest.mark.parametrize(("count", "stopped"), [(1, "all"), (3, "all"), (3, "leader")])
def test_writes_during_a_stop_are_archived(cluster, archive, count, stopped):
    nodes, acknowledged = start(cluster, archive, count), [[0]]
    cluster.execute("REPLACE INTO t VALUES(0)")
    leader, client = cluster.on_leader(lambda leader: (leader, leader.open("app")))
    stopping = nodes if stopped == "all" else [leader]
    for node in stopping:
        node.send_signal(signal.SIGTERM)
    with suppress(Failure):
        while True:
            client.execute("INSERT INTO t VALUES(?)", [len(acknowledged)])
            acknowledged.append([len(acknowledged)])
    until("the exits", lambda: not any(node.is_running() for node in stopping))
    cluster.kill(*cluster.running())
    assert archive.export()[1][: len(acknowledged)] == acknowledged
    for node in stopping:
        assert node.exit_status() == 0
        assert UNARCHIVED not in node.output()
        assert OFF_DISK not in node.output()


def test_a_stop_without_the_store_logs_an_error(cluster, archive):
    [node] = start(cluster, archive, 1)
    cluster.restart(node, "--log-level", "error")
    archive.store.kill()
    cluster.execute("REPLACE INTO t VALUES(1)")
    node.stop()
    assert UNARCHIVED in node.output()
    archive.store.start()
    cluster.start(node).stop()
    assert archive.export()[1] == [[1]]


def test_a_stop_with_a_stalled_disk_logs_an_error(cluster):
    stall = cluster.folder / "stalled"
    shim = compile_shim(ROOT / "tests/system/archive/stall.c", cluster.folder)
    node = cluster.add(environment={"LD_PRELOAD": str(shim), "STALL_FILE": str(stall)})
    cluster.grow(2)

    def commit_on_the_others(leader):
        client = leader.open("app")
        stall.touch()
        try:
            client.execute("CREATE TABLE IF NOT EXISTS t(a); INSERT INTO t VALUES(1)")
        except Failure:
            stall.unlink()
            raise

    cluster.on_node(commit_on_the_others, node)
    node.stop()
    assert OFF_DISK in node.output()
