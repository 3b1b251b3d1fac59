"""Commits come before upkeep, and the printed remedies lose none."""

import re
import shlex
import shutil
from contextlib import closing

import pytest
from archive.commands import shim, stop_either_way
from archive.fleet import ENCRYPTED, KEY_FILE, UNARCHIVED
from harness import free_address, until


def exported_by(archive, text):
    """The rows that each export in the text gives."""
    commands = re.findall(r"dqlite-node (export .*?) DATABASE FILE", text)
    return [archive.exported(archive.run(*shlex.split(command), "app", "out.db"))[1] for command in commands]


def confirm_as_printed(archive, text):
    return archive.run(*shlex.split(re.search(r"dqlite-node (confirm --timeline \w+ \S+( --identity \S+)?)", text)[1]))


def delete_database(node):
    node.wait_for_leader()
    with closing(node.open("app")) as client:
        for statement in "BEGIN IMMEDIATE", "PRAGMA delete_database", "COMMIT":
            client.execute(statement)


def test_a_commit_and_a_stop_do_not_wait_for_the_audit_of_the_restored_timeline(fleet, cluster, archive):
    fleet.life(1)
    [log] = fleet.objects("*/log")
    held = cluster.folder / "held"
    variables = {"LD_PRELOAD": str(shim(cluster, "hold")), "HELD_FOLDERS": f"*/{log.parent.name}/parts", "HELD_FILE": str(held)}
    node = fleet.start(environment=variables)
    until("the audit", held.exists)
    fleet.write(node, 2)
    archive.wait_for_rows([[1], [2]])
    fleet.write(node, 3)
    node.stop()
    assert UNARCHIVED not in node.output()
    assert archive.export()[1] == [[1], [2], [3]]


@pytest.mark.soak
@pytest.mark.lasts(45)
def test_a_cluster_that_only_reads_reports_a_store_that_hangs(fleet, cluster):
    fleet.life(1)
    variables = {"LD_PRELOAD": str(shim(cluster, "hold")), "HELD_FOLDERS": "*/parts", "HELD_FILE": str(cluster.folder / "held")}
    fleet.problem(fleet.start(environment=variables), "the archive is stuck")


def test_the_way_back_from_an_empty_start_exports_all_clusters_that_began_empty(fleet, cluster, archive):
    fleet.life(1)
    for row in 2, 3:
        node = cluster.serve(f"empty{row}", free_address(), "--new-cluster", *fleet.hosted)
        fleet.write(node, row)
        problem = fleet.problem(node, "began empty")
        node.stop()
    assert archive.export("--timeline", re.search(r"--timeline (\w+)", problem)[1])[1] == [[1]]
    assert sorted(exported_by(archive, problem.partition("; else, ")[0])) == [[[2]], [[3]]]


def write_as_twins(fleet, *options):
    """Two containers restore the same state. The old one writes last."""
    fleet.life(1, *options)
    old, new = fleet.start(*options), fleet.start(*options)
    fleet.write(new, 2)
    until("the new container's copy", lambda: len(fleet.objects("*/log/*/000")) == 2)
    fleet.write(old, 3)
    stop_either_way(old)
    return new


@pytest.mark.parametrize("options", [(), ENCRYPTED], ids=["plain", "encrypted"])
def test_health_and_confirm_export_a_container_that_has_claimed_late(fleet, archive, options):
    new = write_as_twins(fleet, *options)
    problem = fleet.problem(new, "dqlite-node export")
    assert problem.index("dqlite-node export") < problem.index("dqlite-node confirm")
    assert exported_by(archive, problem) == [[[1], [3]]]
    assert exported_by(archive, confirm_as_printed(archive, problem)) == [[[1], [3]]]
    fleet.wait_until_checked(new)
    assert archive.export("--identity", KEY_FILE)[1] == [[1], [2]]


@pytest.mark.parametrize(("choice", "options"), [(0, ENCRYPTED), (1, ())], ids=["first", "second"])
def test_a_waiting_start_offers_each_container_with_an_export_of_the_other(fleet, cluster, archive, choice, options):
    stop_either_way(write_as_twins(fleet, *options))
    waiting = fleet.start(*options, wait=False)
    remedy = until("the remedy", lambda: re.search(r"\(1\) (.*) \(2\) (.*)\n", waiting.output()))[choice + 1]
    assert exported_by(archive, remedy) == [[[1], [3 - choice]]]
    confirm_as_printed(archive, remedy)
    waiting.wait_for("serves at")
    assert cluster.query("SELECT a FROM t", among=[waiting]) == [[1], [2 + choice]]


@pytest.mark.soak
@pytest.mark.lasts(30)
def test_confirm_prints_the_exports_that_do_not_fit_into_a_problem(fleet, archive):
    fleet.life(0)
    *others, kept = nodes = [fleet.start() for _ in range(8)]
    for row, node in enumerate(nodes, 1):
        fleet.write(node, row)
        until("its copy", lambda row=row: len(fleet.objects("*/log/*/000")) == row + 1)
    for node in others:
        stop_either_way(node)
    printed = confirm_as_printed(archive, fleet.problem(kept, "that the next command prints"))
    assert sorted(exported_by(archive, printed)) == [[[0], [row]] for row in range(1, 8)]


@pytest.mark.parametrize("deleter", ["founder", "successor"])
def test_containers_go_on_after_the_only_database_is_deleted(fleet, cluster, archive, deleter):
    if deleter == "successor":
        # The deletion is then part of a timeline's first copy.
        fleet.life(1)
    node = fleet.start()
    if deleter == "founder":
        fleet.write(node, 1)
        archive.wait_for_rows([[1]])
    delete_database(node)
    node.stop()
    archive.refused("had no databases", "restore", "--new", "by-hand", "--address", free_address(), "--from", fleet.location)
    node = fleet.start()
    assert "restored 0 databases" in node.output()
    fleet.wait_until_checked(node)
    fleet.write(node, 2)
    node.stop()
    assert cluster.query("SELECT a FROM t", among=[fleet.start()]) == [[2]]


def test_a_cluster_without_tables_that_was_not_restored_hides_no_data(fleet, cluster, archive):
    fleet.life(1)
    node = fleet.start()
    delete_database(node)
    node.stop()
    shutil.rmtree(fleet.objects("lineage")[0])
    waiting = fleet.start(wait=False)
    owner = until("the refusal", lambda: re.search(r"the owner, (\w+), has no tables", waiting.output()))[1]
    archive.run("confirm", "--timeline", owner, fleet.location)
    waiting.wait_for("serves at")
    fleet.write(waiting, 2)
    fleet.wait_until_checked(waiting)
    archive.wait_for_rows([[2]])


@pytest.mark.soak
@pytest.mark.lasts(40)
@pytest.mark.parametrize("writes", [False, True])
def test_a_large_cluster_that_cannot_finish_its_copy_reports_a_loss_only_after_a_change(fleet, cluster, archive, writes):
    old = fleet.start()
    for table in range(7):
        cluster.execute(f"CREATE TABLE IF NOT EXISTS large{table} AS SELECT zeroblob(10000000)")
    fleet.write(old, 1)
    archive.wait_for_rows([[1]])
    old.stop()
    address = free_address()
    archive.run("restore", "--new", "new", "--address", address, "--from", fleet.location)
    held = cluster.folder / "held"
    variables = {"LD_PRELOAD": str(shim(cluster, "hold")), "HELD_NEW_FOLDERS": "*/parts*", "HELD_FILE": str(held)}
    new = cluster.serve("new", address, *fleet.hosted, environment=variables)
    until("the copy", held.exists)
    if writes:
        fleet.write(new, 2)
    new.stop(status=int(writes))
    assert (UNARCHIVED in new.output()) == writes
    assert archive.export()[1] == [[1]]
