"""A clean stop leaves every acknowledged commit in the archive and on the node's disk, or fails."""

import signal
import socket
from contextlib import suppress

import pytest
from harness import ROOT, Failure, compile_shim, retry, until
from harness.basics import first_node
from harness.waiting import TIMEOUT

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


def test_a_stop_without_the_store_fails(cluster, archive):
    [node] = start(cluster, archive, 1)
    cluster.restart(node, "--log-level", "error")
    archive.store.kill()
    cluster.execute("REPLACE INTO t VALUES(1)")
    node.stop(status=1)
    assert UNARCHIVED in node.output()
    archive.store.start()
    cluster.start(node).stop()
    assert archive.export()[1] == [[1]]


def stop_before_the_library_starts(cluster, node, status, *options):
    # A server that accepts and never answers holds the start up.
    with socket.create_server(("127.0.0.1", 0)) as silent:
        silent.settimeout(TIMEOUT)
        cluster.start(node, *options, "--join", f"127.0.0.1:{silent.getsockname()[1]}", wait=False)
        with silent.accept()[0]:
            node.stop(status)
    assert (UNARCHIVED in node.output()) == bool(status)


def test_a_stop_during_the_start_fails_only_if_the_archive_may_lag(cluster, archive):
    node, db = first_node(cluster, "--archive", archive.store.location, "--archive-interval", "1h")
    db.execute("INSERT INTO t VALUES(1, 'a')")
    node.kill()
    stop_before_the_library_starts(cluster, node, 0, "--archive", "off")
    stop_before_the_library_starts(cluster, node, 1, "--archive", archive.store.location)
    cluster.start(node).stop()
    assert archive.export()[1] == [[1, "a"]]
    stop_before_the_library_starts(cluster, node, 0)


def test_a_node_that_is_stopped_while_it_looks_for_its_cluster_stops_cleanly(cluster, archive):
    first, *others = start(cluster, archive, 3)
    first.stop()
    for node in others:
        node.pause()
    cluster.start(first, wait=False)
    retry("the node's first answer", lambda: first.call("leader"))
    first.stop()
    assert UNARCHIVED not in first.output()


@pytest.mark.full
@pytest.mark.parametrize("end", ["killed", "failed"])
def test_runs_without_a_leader_fail_until_a_stop_has_looked_after_the_archive(cluster, archive, end):
    nodes = start(cluster, archive, 3)
    if end == "failed":
        archive.store.kill()
    first = cluster.on_leader(lambda leader: (leader, leader.open("app").execute("REPLACE INTO t VALUES(1)")))[0]
    if end == "failed":
        first.stop(status=1)
    cluster.kill(*cluster.running())
    if end == "failed":
        archive.store.start()
    for _ in range(2):
        cluster.start(first).stop(status=1)
        assert "without a leader" in first.output()
    for node in nodes:
        cluster.start(node, wait=False)
    assert cluster.query("SELECT a FROM t") == [[1]]
    until("the node's log", lambda: cluster.run("verify").returncode == 0)
    first.stop()
    assert archive.export()[1] == [[1]]
    cluster.kill(*cluster.running())
    for _ in range(2):
        cluster.start(first).stop()


def test_a_follower_archives_what_it_has_acknowledged_before_it_was_killed(cluster, archive):
    start(cluster, archive, 3)
    archive.store.kill()
    first = cluster.on_leader(lambda leader: (leader, leader.open("app").execute("REPLACE INTO t VALUES(1)")))[0]
    first.kill()
    others = cluster.running()
    cluster.leader()
    cluster.start(first)
    cluster.execute("CREATE TABLE u(a)")
    until("the follower's log", lambda: cluster.run("verify").returncode == 0)
    first.stop(status=1)
    assert UNARCHIVED in first.output()
    archive.store.start()
    cluster.start(first)
    until("the follower's log", lambda: cluster.run("verify").returncode == 0)
    first.stop()
    cluster.kill(*others)
    assert archive.export()[1] == [[1]]


def test_a_separate_archiver_fails_if_it_is_stopped_before_it_could_begin(cluster, archive):
    node, db = first_node(cluster)
    db.execute("INSERT INTO t VALUES(1, 'a')")
    node.stop()
    archiver = archive.archiver(node.address)
    archiver.wait_for("will try again")
    archiver.stop(status=1)
    assert UNARCHIVED in archiver.output()
    # The manual stops the cluster before its archiver.
    archiver = archive.archiver(cluster.start(node).address)
    archiver.wait_for("archiving to")
    node.stop()
    archiver.stop()
    assert archive.export()[1] == [[1, "a"]]


def test_a_separate_archiver_fails_if_a_restore_would_miss_its_commits(cluster, archive):
    node, db = first_node(cluster)
    archiver = archive.archiver(node.address)
    archive.wait_for_rows([])
    until("the claim in the report", lambda: "has all since" in cluster.run("status").stdout)
    archiver.stop()
    (cluster.folder / "objects").rename(cluster.folder / "lost")
    (cluster.folder / "objects").mkdir()
    archiver = archive.archiver(node.address)
    archiver.wait_for("lacks this cluster's claim")
    archiver.stop(status=1)
    archiver = archive.archiver(node.address)
    archiver.wait_for("lacks this cluster's claim")
    archive.wait_for_rows([])
    # The stop comes before the archiver's next regular look at the claims.
    archiver.pause()
    archive.run("confirm", archive.store.location)
    archiver.send_signal(signal.SIGTERM)
    archiver.resume()
    assert archiver.wait() == 0, archiver.output()
    archiver = archive.archiver(node.address)
    db.execute("INSERT INTO t VALUES(1, 'a')")
    archive.wait_for_rows([[1, "a"]])
    cluster.wait_until_healthy(node)
    archiver.stop()


def test_a_stop_with_a_stalled_disk_fails(cluster):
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
    node.stop(status=1)
    assert OFF_DISK in node.output()
