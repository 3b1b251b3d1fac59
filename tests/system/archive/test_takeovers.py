"""One clock, cluster or archiver takes the place of another. The store is a directory."""

import math
import re
import shutil
import time
from pathlib import Path

import pytest
from archive.commands import shim
from harness import Node, free_address, retry, until
from harness.basics import first_node, now

LOAD_SECONDS = 12


def hosted(archive) -> tuple[str, ...]:
    return "--archive", archive.store.location, "--archive-interval", "100ms"


def store_row(archive, node: Node, word: str, *options: str) -> str:
    """Makes this the only row. Returns its position."""
    sql = f"CREATE TABLE IF NOT EXISTS t(id INTEGER PRIMARY KEY, a); REPLACE INTO t VALUES(1, '{word}')"
    retry("a commit", lambda: node.open("app").execute(sql))
    return archive.wait_for_rows([[1, word]], *options)


def founder(cluster, archive, name: str, *options: str, environment: dict[str, str] | None = None) -> Node:
    return cluster.serve(name, free_address(), "--new-cluster", *hosted(archive), *options, environment=environment, wait=False)


def expect_restore(cluster, archive, name: str, outcome: str) -> None:
    node = founder(cluster, archive, name, "--restore-if-empty")
    until("a decision", lambda: bool(re.search("will try again|serves at", node.output())))
    node.kill()
    assert outcome in node.output(), f"'{outcome}' expected, found {node.output()}"


def wait_for_timelines(archive, count: int) -> None:
    until("a new timeline", lambda: archive.run("history", archive.store.location).count("timeline ") == count)


def movable_clock(cluster) -> dict[str, str]:
    return {"LD_PRELOAD": str(shim(cluster, "clock")), "CLOCK_OFFSET": str(cluster.folder / "offset")}


def test_a_backdated_commit_is_not_included_silently(cluster, archive) -> None:
    node = founder(cluster, archive, "node", environment=movable_clock(cluster))
    store_row(archive, node, "before")
    moment = now()
    (cluster.folder / "offset").symlink_to("-7200")
    store_row(archive, node, "mistake")
    (cluster.folder / "offset").unlink()
    store_row(archive, node, "after")
    status, output = cluster.program.outcome("export", "--from", archive.store.location, "--at", moment, "app", "out.db")
    assert ("a clock was set back" in output) if status else (archive.exported(output)[1] == [[1, "before"]]), output


def test_a_backdated_commit_does_not_bring_a_replaced_cluster_back(cluster, archive) -> None:
    with founder(cluster, archive, "old") as node:
        store_row(archive, node, "old")
    with founder(cluster, archive, "new", "--restore-if-empty", environment=movable_clock(cluster)) as node:
        node.wait_for("archiving to")
        timeline = store_row(archive, node, "new").split("-")[0]
        (cluster.folder / "offset").symlink_to("-7200")
        store_row(archive, node, "newest")
    # Release 5 made no claims.
    shutil.rmtree(Path(archive.store.location) / "claims")
    expect_restore(cluster, archive, "third", "at the same time")
    archive.refused(timeline, "export", "--from", archive.store.location, "app", "out.db")


def test_an_empty_cluster_of_release_4_does_not_hide_the_data(cluster, archive) -> None:
    with founder(cluster, archive, "old") as node:
        store_row(archive, node, "old")
    with founder(cluster, archive, "empty"):
        wait_for_timelines(archive, 2)
    [mark] = Path(archive.store.location).glob("*/unconfirmed")
    mark.unlink()
    shutil.rmtree(Path(archive.store.location) / "claims")
    expect_restore(cluster, archive, "third", "has no tables, but")
    mark.touch()
    archive.run("confirm", archive.store.location)
    expect_restore(cluster, archive, "fourth", "restored 0 databases")


def test_an_empty_cluster_at_the_same_time_does_not_prevent_a_restore(cluster, archive) -> None:
    with founder(cluster, archive, "real") as node:
        timeline = store_row(archive, node, "first").split("-")[0]
        with founder(cluster, archive, "stray"):
            wait_for_timelines(archive, 2)
        position = store_row(archive, node, "second", "--timeline", timeline)
    expect_restore(cluster, archive, "third", position)


def test_an_embedded_cluster_that_began_empty_is_degraded(cluster, archive, c_host) -> None:
    node = cluster.new(host=c_host)
    with cluster.start(node), archive.archiver(node.address) as archiver:
        store_row(archive, node, "old")
        assert "began empty" not in archiver.output(), "a warning about the first cluster"
    cluster.empty(node)
    with cluster.start(node), archive.archiver(node.address) as archiver:
        retry("a commit", lambda: node.open("app").execute("CREATE TABLE IF NOT EXISTS t(id INTEGER PRIMARY KEY, a)"))
        archiver.wait_for("began empty")
        store_row(archive, node, "new", "--timeline", re.findall(r"confirm --timeline (\w+)", archiver.output())[-1])
        until("a degraded cluster", lambda: "archive" in str(cluster.status(node)["problems"]))


@pytest.mark.full
def test_a_leader_that_loses_each_race_backs_off(cluster, archive) -> None:
    node, _ = first_node(cluster)
    archiver = archive.archiver(node.address, interval="10ms")
    archive.wait_for_rows([])
    distant = {"LD_PRELOAD": str(shim(cluster, "slow")), "SLOW_STORE": archive.store.location}
    others = [cluster.serve(name, free_address(), "--join", node.address, *hosted(archive), environment=distant) for name in "ab"]
    until("three voters", lambda: cluster.program.outcome("status", "--servers", node.address)[1].count(" voter ") == 3)
    leader, began = others[0], time.monotonic()
    archive.run("transfer", "--servers", node.address, leader.address)
    db = retry("the new leader", lambda: leader.open("app"))
    while time.monotonic() - began < LOAD_SECONDS:
        db.execute("REPLACE INTO t VALUES(1, random())")
        time.sleep(0.01)
    # The pauses double from a quarter of a second, so this holds at any speed.
    attempts = leader.output().count("stands by")
    assert attempts <= 2 + math.log2(4 * (time.monotonic() - began)), f"{attempts} attempts to take over"
    archiver.kill()
    store_row(archive, leader, "last")
