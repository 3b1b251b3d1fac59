"""The log that stays for feeds costs neither a returning voter nor other users of the disk anything."""

import json
import socket

import pytest
from harness import retry, until

MIB = 1 << 20
CONNECT = 11


def rewrite(cluster, mib):
    """Writes so much log for a database of 1 MiB."""
    cluster.execute("CREATE TABLE IF NOT EXISTS t(k INTEGER PRIMARY KEY, a)", database="busy")
    for number in range(mib):
        cluster.execute("REPLACE INTO t VALUES(1, ?)", [bytes([number + 1]) * MIB], database="busy")


def newest_snapshot(node):
    return max((int(it.name.split("-")[2]) for it in node.directory.glob("snapshot-*.meta")), default=0)


def is_client(connection):
    """Reads the type of the first request, and closes the connection."""
    with connection:
        return connection.recv(16, socket.MSG_WAITALL)[12:13] not in (b"", bytes([CONNECT]))


def start_of_log(node):
    return min((int(it.name.split("-")[0]) for it in node.directory.glob("0*-0*")), default=None)


def return_after_long_log(cluster, node):
    node.kill()
    rewrite(cluster, 36)
    until("two snapshots", lambda: all(len(list(it.directory.glob("snapshot-*.meta"))) >= 2 for it in cluster.running()))
    cluster.start(node)
    cluster.on_node(lambda it: it.open("busy").query("SELECT k FROM t"), node)
    assert [start_of_log(it) == 1 for it in cluster] == [it is not node for it in cluster]


def test_a_returning_c_voter_gets_the_snapshot(cluster, c_host, c_library):
    cluster.grow(2, "latency=100", host=c_host)
    return_after_long_log(cluster, *cluster.grow(1, "latency=100", host=c_library))


@pytest.mark.full
def test_a_feed_and_an_archiver_resume_from_a_member_that_has_the_log(cluster, c_host, folder):
    *_, node = cluster.grow(3, "latency=100", host=c_host)
    cluster.execute("CREATE TABLE IF NOT EXISTS t(a)")
    changes, archive = ("changes", "--state", folder / "state", "app"), ("archive", "--to", folder / "archive")
    with cluster.launch(*changes) as feed, cluster.launch(*archive) as archiver:
        feed.wait_for("}\n")
        retry("a first copy", lambda: cluster.program.attempt("history", folder / "archive"))
        archiver.stop()
    position = next(json.loads(line)["position"] for line in feed.output().splitlines() if '"position"' in line)
    cluster.execute("INSERT INTO t VALUES('missed')")
    return_after_long_log(cluster, node)

    cluster.launch(*changes, "--after", position, on=node).wait_for("missed")
    archiver = cluster.launch(*archive, on=node)
    assert cluster.run("verify", "--timeout", "60", "--from", folder / "archive").returncode == 0
    assert "gap" not in archiver.output()


def test_a_feed_waits_for_the_only_member_that_has_the_log(cluster, c_host, folder):
    [node] = cluster.grow(1, "snapshot=16,16", host=c_host)
    [keeper] = cluster.grow(1, host=c_host, role="stand-by")
    cluster.execute("CREATE TABLE t(a)")
    changes = ("changes", "--state", folder / "state", "app")
    with cluster.launch(*changes) as feed:
        feed.wait_for("}\n")
    position = next(json.loads(line)["position"] for line in feed.output().splitlines() if '"position"' in line)
    until("a short log", lambda: cluster.execute("INSERT INTO t VALUES('missed')") or newest_snapshot(node) > 60)
    assert cluster.run("verify", "--timeout", "60").returncode == 0
    keeper.stop()
    host, port = keeper.address.split(":")
    with socket.create_server((host, int(port))) as stand_in:
        feed = cluster.launch(*changes, "--after", position)
        stand_in.settimeout(60)
        # A feed that has given up asks no third time.
        for _ in range(3):
            until("a request of the feed", lambda: feed.require_running() or is_client(stand_in.accept()[0]))
    cluster.start(keeper)
    feed.wait_for("missed")


@pytest.mark.full
def test_an_idle_node_gives_its_log_back_to_another_program(cluster, c_host):
    node = cluster.new(host=c_host)
    disk = cluster.mount_disk(node, 400)
    cluster.join(node)
    rewrite(cluster, 70)
    until("the last snapshot", lambda: newest_snapshot(node) > 60)
    assert start_of_log(node) == 1
    disk.take(disk.free_mib() - 50)
    until("free disk space", lambda: disk.free_mib() > 80)
    assert cluster.run("verify").returncode == 0
    cluster.restart(node)
    assert cluster.query("SELECT hex(substr(a, 1, 1)) FROM t", database="busy") == [[f"{70:X}"]]
