"""One clock, cluster or archiver takes the place of another. The store is a directory."""

import math
import re
import shutil
import time
from pathlib import Path

from harness import Library, Node, free_address, until
from scene import Scene, check, now

LOAD_SECONDS = 12


def hosted(scene: Scene) -> tuple[str, ...]:
    return "--archive", scene.store.location, "--archive-interval", "100ms"


def store_row(scene: Scene, node: Node, word: str, *options: str) -> str:
    """Makes this the only row. Returns its position."""
    sql = f"CREATE TABLE IF NOT EXISTS t(id INTEGER PRIMARY KEY, a); REPLACE INTO t VALUES(1, '{word}')"
    until("a commit", lambda: node.open("app").execute(sql))
    return scene.wait_for_rows([[1, word]], *options)


def founder(scene: Scene, name: str, *options: str, environment: dict[str, str] | None = None) -> Node:
    return scene.serve(name, free_address(), "--new-cluster", *hosted(scene), *options, environment=environment, wait=False)


def expect_restore(scene: Scene, name: str, outcome: str) -> None:
    node = founder(scene, name, "--restore-if-empty")
    until("a decision", lambda: bool(re.search("will try again|serves at", node.output())))
    node.kill()
    check(outcome in node.output(), f"'{outcome}' expected, found {node.output()}")


def wait_for_timelines(scene: Scene, count: int) -> None:
    until("a new timeline", lambda: scene.run("history", scene.store.location).count("timeline ") == count)


def movable_clock(scene: Scene) -> dict[str, str]:
    return {"LD_PRELOAD": str(scene.shim("clock")), "CLOCK_OFFSET": str(scene.folder / "offset")}


def a_backdated_commit_is_not_included_silently(scene: Scene) -> None:
    node = founder(scene, "node", environment=movable_clock(scene))
    store_row(scene, node, "before")
    moment = now()
    (scene.folder / "offset").symlink_to("-7200")
    store_row(scene, node, "mistake")
    (scene.folder / "offset").unlink()
    store_row(scene, node, "after")
    output = scene.run("export", "--from", scene.store.location, "--at", moment, "app", "out.db")
    check(scene.exported(output)[1] == [[1, "before"]] or "a clock was set back" in output, f"a later state without a warning: {output}")


def a_backdated_commit_does_not_bring_a_replaced_cluster_back(scene: Scene) -> None:
    with founder(scene, "old") as node:
        store_row(scene, node, "old")
    with founder(scene, "new", "--restore-if-empty", environment=movable_clock(scene)) as node:
        node.wait_for("archiving to")
        timeline = store_row(scene, node, "new").split("-")[0]
        (scene.folder / "offset").symlink_to("-7200")
        store_row(scene, node, "newest", "--timeline", timeline)
    expect_restore(scene, "third", "at the same time")
    scene.refused(timeline, "export", "--from", scene.store.location, "app", "out.db")


def an_empty_cluster_of_release_4_does_not_hide_the_data(scene: Scene) -> None:
    with founder(scene, "old") as node:
        store_row(scene, node, "old")
    with founder(scene, "empty"):
        wait_for_timelines(scene, 2)
    [mark] = Path(scene.store.location).glob("*/unconfirmed")
    mark.unlink()
    expect_restore(scene, "third", "has no tables, but")
    mark.touch()
    scene.run("confirm", scene.store.location)
    expect_restore(scene, "fourth", "the cluster begins empty")


def an_empty_cluster_at_the_same_time_does_not_prevent_a_restore(scene: Scene) -> None:
    with founder(scene, "real") as node:
        timeline = store_row(scene, node, "first").split("-")[0]
        with founder(scene, "stray"):
            wait_for_timelines(scene, 2)
        position = store_row(scene, node, "second", "--timeline", timeline)
    expect_restore(scene, "third", position)


def an_embedded_cluster_that_began_empty_is_degraded(scene: Scene) -> None:
    library, address, disk = Library(str(scene.dist), scene.folder), free_address(), scene.folder / "node"
    with library.start(disk, address) as node, scene.archiver(address) as archiver:
        store_row(scene, node, "old")
        check("began empty" not in archiver.output(), "a warning about the first cluster")
    shutil.rmtree(disk)
    with library.start(disk, address) as node, scene.archiver(address) as archiver:
        store_row(scene, node, "new")
        check("began empty" in archiver.output(), "the archiver does not warn")
        until("a degraded cluster", lambda: "archive" in str(scene.status(address)["problems"]))


def a_leader_that_loses_each_race_backs_off(scene: Scene) -> None:
    node, _ = scene.first_node()
    archiver = scene.archiver(node.address, interval="10ms")
    scene.wait_for_rows([])
    distant = {"LD_PRELOAD": str(scene.shim("slow")), "SLOW_STORE": scene.store.location}
    others = [scene.serve(name, free_address(), "--join", node.address, *hosted(scene), environment=distant) for name in "ab"]
    until("three voters", lambda: scene.attempt("status", "--servers", node.address)[1].count(" voter ") == 3)
    leader, began = others[0], time.monotonic()
    scene.run("transfer", "--servers", node.address, leader.address)
    db = until("the new leader", lambda: leader.open("app"))
    while time.monotonic() - began < LOAD_SECONDS:
        db.execute("REPLACE INTO t VALUES(1, random())")
        time.sleep(0.01)
    # The pauses double from a quarter of a second, so this holds at any speed.
    attempts = leader.output().count("stands by")
    check(attempts <= 2 + math.log2(4 * (time.monotonic() - began)), f"{attempts} attempts to take over")
    archiver.kill()
    store_row(scene, leader, "last")


ALL = [
    a_leader_that_loses_each_race_backs_off,
    a_backdated_commit_is_not_included_silently,
    a_backdated_commit_does_not_bring_a_replaced_cluster_back,
    an_empty_cluster_of_release_4_does_not_hide_the_data,
    an_empty_cluster_at_the_same_time_does_not_prevent_a_restore,
    an_embedded_cluster_that_began_empty_is_degraded,
]
