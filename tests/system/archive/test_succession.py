"""Containers without a disk that replace each other, short runs, and machines that return."""

import os
import re
import shlex
import shutil
import signal
from contextlib import suppress
from pathlib import Path

import pytest
from archive.commands import stop_either_way
from archive.fleet import ENCRYPTED, IDENTITY, KEY_FILE, UNARCHIVED
from harness import Missing, NodeProgram, free_address, until


def test_a_restored_cluster_only_reads_until_its_first_change(fleet, cluster, archive):
    fleet.life(1)
    before, node = archive.store.objects(), fleet.start()
    assert cluster.query("SELECT a FROM t", among=[node]) == [[1]]
    cluster.restart(node)
    fleet.wait_until_checked(node)
    archive.run("verify", "--servers", node.address, "--from", fleet.location)
    assert archive.store.objects() == before
    fleet.write(node, 2)
    archive.run("verify", "--servers", node.address, "--from", fleet.location, "--timeout", "60")
    assert archive.export()[1] == [[1], [2]]


@pytest.mark.soak
@pytest.mark.lasts(20)
def test_a_large_restored_cluster_stores_its_copy_before_its_first_change(fleet, cluster, archive):
    old = fleet.start()
    for table in range(7):
        cluster.execute(f"CREATE TABLE IF NOT EXISTS large{table} AS SELECT zeroblob(10000000)")
    fleet.write(old, 1)
    archive.wait_for_rows([[1]])
    old.stop()
    new = fleet.start()
    fleet.wait_until_checked(new)
    parts = fleet.objects("*/parts/*/*")
    fleet.write(new, 2)
    new.stop()
    assert fleet.objects("*/parts/*/*") == parts
    assert archive.export()[1] == [[1], [2]]


def test_a_restore_of_an_earlier_moment_claims_at_once(fleet, cluster, archive):
    node, address = fleet.life(1), free_address()
    position = archive.export()[0]
    fleet.write(cluster.start(node), 2)
    node.stop()
    archive.run("restore", "--new", "undone", "--address", address, "--from", fleet.location, "--position", position)
    fleet.wait_until_checked(cluster.serve("undone", address, *fleet.hosted))
    assert archive.export()[1] == [[1]]


def test_a_restore_takes_what_is_archived_during_its_download(fleet, cluster, archive):
    old, address = fleet.start("--archive-read-back=false"), free_address()
    cluster.execute("CREATE TABLE IF NOT EXISTS large AS SELECT zeroblob(2500000)")
    fleet.write(old, 1)
    archive.wait_for_rows([[1]])
    part = fleet.objects("*/parts/*/*")[0]
    content = part.read_bytes()
    os.mkfifo(cluster.folder / "pipe")
    (cluster.folder / "pipe").replace(part)
    restore = cluster.spawn("restore", *cluster.program.command, "restore", "--new", "new", "--address", address, "--from", fleet.location)

    def open_pipe():
        with suppress(OSError):
            return os.open(part, os.O_WRONLY | os.O_NONBLOCK)
        return False

    with open(until("the download", open_pipe), "wb") as pipe:
        fleet.write(old, 2)
        old.stop()
        os.set_blocking(pipe.fileno(), True)
        pipe.write(content)
    until("the end of the restore", lambda: not restore.is_running())
    assert cluster.query("SELECT a FROM t", among=[cluster.serve("new", address)]) == [[1], [2]]


@pytest.mark.parametrize("writer", ["founder", "joined"])
def test_commits_that_a_deploy_leaves_behind_can_be_exported(fleet, cluster, archive, writer):
    old = fleet.life(1)
    new = fleet.start()
    if writer == "joined":
        new, _ = cluster.grow(2, *fleet.hosted)
        until("the lineage", lambda: bool(fleet.objects("lineage/*")))
        cluster.transfer(new)
    fleet.write(cluster.start(old), 2)
    old.stop()
    assert fleet.left_behind(new) == [[1], [2]]
    assert len(fleet.objects("claims/*")) == 1
    cluster.execute("REPLACE INTO t VALUES(3)")
    fleet.problem(new, "dqlite-node confirm")
    assert fleet.left_behind(new) == [[1], [2]]
    archive.refused("--timeline", "export", "--from", fleet.location, "app", "out.db")
    fleet.confirm(new)
    archive.wait_for_rows([[1], [3]])


@pytest.mark.parametrize("missed", [0, 1, 3])
def test_a_recovery_reports_the_archived_commits_that_it_lacks(fleet, cluster, archive, missed):
    node, rows = fleet.start(), [[row] for row in range(missed + 1)]
    fleet.wait_until_checked(node)
    fleet.write(node, 0)
    # In the same term, so that the recovery's entry has the index and the term of the first missed commit.
    image = cluster.image(node)
    for [row] in rows[1:]:
        fleet.write(node, row)
    node.stop()
    cluster.roll_back(node, image)
    archive.run("recover", "--archive", "keep", node.directory)
    cluster.start(node)
    if missed:
        assert fleet.left_behind(node) == rows
        fleet.confirm(node)
    fleet.wait_until_checked(node)
    assert archive.export()[1] == [[0]]


def test_a_start_reads_an_old_timeline_only_if_its_machine_has_returned(fleet, cluster, archive):
    old = fleet.life(1)
    [log] = fleet.objects("*/log")
    fleet.life(2)
    fleet.life(3)
    # A listing of it fails.
    aside = log.rename(cluster.folder / "aside")
    log.touch()
    fleet.life(4)
    log.unlink()
    aside.rename(log)
    fleet.write(cluster.start(old), 5)
    old.stop(status=1)
    assert "has claimed the archive without them" in old.output()
    waiting = fleet.start(wait=False)
    remedy = until("the remedy", lambda: re.search(r"at the same time.*dqlite-node (confirm .*)\n", waiting.output()))
    archive.run(*shlex.split(remedy[1]))
    waiting.wait_for("serves at")
    assert cluster.query("SELECT a FROM t", among=[waiting]) == [[1], [2], [3], [4]]


def test_a_start_notices_a_replaced_cluster_that_wrote_without_a_marker(fleet, cluster, archive):
    _, old, *_ = (fleet.life(row) for row in range(1, 8))
    fleet.write(cluster.start(old), 8)
    old.stop(status=1)
    # It would have left none if it had run all along, and died before its next check.
    [marker] = fleet.objects("late-*")
    marker.unlink()
    waiting = fleet.start(wait=False)
    remedy = until("the remedy", lambda: re.search(r"at the same time.*dqlite-node (export .*?) DATABASE FILE", waiting.output()))
    assert archive.exported(archive.run(*shlex.split(remedy[1]), "app", "out.db"))[1] == [[1], [2], [8]]


def test_a_short_run_repairs_a_lost_object(fleet, cluster, archive):
    node = fleet.life(1)
    for row in 2, 3:
        fleet.write(cluster.start(node), row)
        node.stop()
    fleet.objects("*/log/*/*")[-2].unlink()
    fleet.write(cluster.start(node), 4)
    node.stop()
    assert archive.export()[1] == [[1], [2], [3], [4]]


def test_a_stop_outlasts_an_outage_and_an_unchecked_archive_is_not_healthy(fleet, cluster, archive):
    node = fleet.life(1)
    archive.store.kill()
    # With this interval, the failures themselves do not count yet.
    fleet.write(cluster.start(node, "--archive-interval", "1h"), 2)
    status = cluster.status(node)
    assert status["state"] == "degraded" and "archive" in str(status["problems"])
    node.send_signal(signal.SIGTERM)
    until("the stop", lambda: "the node stops" in node.output().rpartition("serves at")[2])
    archive.store.start()
    until("the exit", lambda: not node.is_running())
    assert archive.export()[1] == [[1], [2]]


def test_status_does_not_call_an_archive_empty_that_nobody_has_read(fleet, cluster, archive):
    node = fleet.life(1)
    archive.store.kill()
    fleet.problem(cluster.start(node), "cannot write")
    assert "no stored commit is reported" in cluster.run("status").stdout


def test_old_machines_do_not_report_to_a_recovered_member(fleet, cluster, archive):
    *others, survivor = cluster.grow(3, *fleet.hosted)
    cluster.execute("CREATE TABLE IF NOT EXISTS t(a INTEGER PRIMARY KEY)")
    until("equal replicas", lambda: cluster.run("verify", "--from", fleet.location).returncode == 0)
    cluster.kill(*cluster.running())
    archive.run("recover", "--archive", "keep", survivor.directory)
    fleet.write(cluster.start(survivor), 1)
    archive.wait_for_rows([[1]])
    for node in others:
        cluster.start(node, wait=False)
    fleet.problem(others[0], "has claimed the archive")
    assert "confirm" not in str(cluster.status(survivor)["problems"])


def test_plaintext_gets_into_an_encrypted_location_only_on_request(fleet, cluster, archive):
    fleet.life(1, *ENCRYPTED)
    before, node = archive.store.objects(), fleet.start(*IDENTITY)
    fleet.write(node, 2)
    fleet.problem(node, "give --archive-recipient")
    node.stop(status=1)
    assert UNARCHIVED in node.output() and archive.store.objects() == before
    cluster.start(node, "--archive-recipient", "off")
    archive.wait_for_rows([[1], [2]])


def test_a_start_warns_of_an_identity_for_another_recipient(fleet):
    # The public key in the documentation of age.
    node = fleet.start(*IDENTITY, "--archive-recipient", "age1ql3z7hjy54pw3hyww5ayyfg7zqgvc7w3j2elw8zmrj2kg5sfn9aqmcac8p")
    assert "does not match --archive-recipient" in node.output()


def test_an_encrypted_first_life_without_tables_is_replaced(fleet, archive):
    first = fleet.start(*ENCRYPTED)
    fleet.wait_until_checked(first)
    first.stop()
    for row in 1, 2:
        assert not re.search("began empty|does not match", fleet.life(row, *ENCRYPTED).output())
    assert archive.export("--identity", KEY_FILE)[1] == [[1], [2]]


@pytest.mark.parametrize("has_claims", [True, False])
def test_what_root_confirms_belongs_to_the_user_of_the_archive(fleet, archive, has_claims):
    fleet.life(1)
    if not has_claims:
        shutil.rmtree(Path(fleet.location) / "claims")
    try:
        for path in fleet.location, *fleet.objects("**/*"):
            os.chown(path, 1234, 1235)
    except OSError:
        raise Missing("only root can give files away") from None
    archive.run("confirm", "--timeline", fleet.objects("*/log")[0].parent.name, fleet.location)
    assert len(fleet.objects("claims/*")) == 1 + has_claims
    assert {(it.stat().st_uid, it.stat().st_gid) for it in fleet.objects("**/*")} == {(1234, 1235)}


@pytest.mark.soak
@pytest.mark.lasts(20)
def test_the_last_release_reads_what_successive_containers_write(fleet, cluster, archive, earlier_release):
    built = earlier_release("last")
    earlier = NodeProgram([built / "dqlite-node"], {**cluster.program.environment, "LD_LIBRARY_PATH": str(built)}, cluster.folder)

    def export(*options):
        status, output = earlier.outcome("export", "--from", fleet.location, *options, "app", "out.db")
        assert status == 0, output
        return archive.exported(output)[1]

    first, _, last = (fleet.life(row) for row in (1, 2, 3))
    cluster.start(first)
    until("the mark of a late writer", lambda: bool(fleet.objects("late-*")))
    stop_either_way(first)
    fleet.start()
    cluster.grow(2, *fleet.hosted)
    until("the lineage", lambda: bool(fleet.objects("lineage/*")))
    cluster.kill(*cluster.running())
    assert earlier.require("history", "--verify", fleet.location).count("timeline ") == 3
    assert export() == [[1], [2], [3]]
    timeline, rival = archive.export()[0].split("-")[0], fleet.start()

    # After a downgrade, a restored node continues its timeline.
    with earlier.serve(last.directory, last.address, *fleet.hosted):
        until("a commit", lambda: earlier.run("sql", "--servers", last.address, "app", "REPLACE INTO t VALUES(4)").returncode == 0)
        archive.wait_for_rows([[1], [2], [3], [4]])
    fleet.write(rival, 5)
    fleet.problem(rival, "dqlite-node confirm")
    assert export("--timeline", timeline) == [[1], [2], [3], [4]]
    assert "owner: unclear" in earlier.run("history", fleet.location).stderr
    fleet.confirm(rival)
    assert export() == [[1], [2], [3], [5]]
    earlier.require("restore", "--new", "by-earlier", "--address", free_address(), "--from", fleet.location)
