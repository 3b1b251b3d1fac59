"""Copies of a server's directory, which have production's archive among their stored options."""

import re
import shutil

import pytest
from harness import free_address
from harness.basics import now

NOTHING = "this node archives nothing"


@pytest.fixture
def production(fleet):
    """A stopped node whose archive has one row."""
    return fleet.life(1)


def copy_of(cluster, node, is_elsewhere=False):
    directory = shutil.copytree(node.directory, cluster.folder / "copy")
    if is_elsewhere:
        options = directory / "dqlite-node.toml"
        text = re.sub("# Its machine:.*", '# Its machine: "other"', options.read_text())
        options.write_text(re.sub("# Its path:.*", '# Its path: "/not-on-this-machine"', text))
    return directory


def write_and_stop(cluster, directory, *options, status=0):
    address = free_address()
    with cluster.program.serve(directory, address, "--address", address, *options) as node:
        cluster.program.sql(address, "REPLACE INTO t VALUES(2)")
        node.stop(status)
        return node.output()


def test_a_recovery_needs_a_choice_about_the_archive_and_staging_leaves_it_alone(cluster, archive, production):
    staging, address = copy_of(cluster, production), free_address()
    before = {it: it.read_bytes() for it in staging.iterdir() if it.is_file()}
    archive.refused("--archive off", "recover", staging)
    assert {it: it.read_bytes() for it in staging.iterdir() if it.is_file()} == before
    archive.run("recover", "--archive", "off", staging)
    objects = archive.store.objects()
    with cluster.program.serve(staging, address, "--address", address) as node:
        cluster.program.sql(address, "REPLACE INTO t VALUES(2)")
        cluster.program.wait_until_healthy([address])
        node.stop()
    assert archive.store.objects() == objects
    # The choice was a mistake.
    archive.refused("confirm --moved", "recover", "--archive", "keep", staging)
    shutil.rmtree(production.directory)
    archive.run("recover", staging)
    archive.run("confirm", "--moved", staging)
    assert NOTHING not in write_and_stop(cluster, staging, "--archive", archive.store.location)


def clone_of(cluster, node, kind):
    if kind == "disk":
        # A snapshot of the whole disk keeps the inode and the creation time.
        return node.directory
    directory = copy_of(cluster, node, is_elsewhere=True)
    if kind == "unrecorded":
        # The servers of release 11 did not record their directory.
        options = directory / "dqlite-node.toml"
        options.write_text(re.sub("# (Its |Stored by a server).*\n", "", options.read_text()))
    return directory


@pytest.mark.parametrize("kind", ["files", "disk", "unrecorded"])
def test_a_recovered_copy_leaves_the_archive_alone_even_with_the_configuration_of_production(cluster, archive, production, kind):
    staging, config = clone_of(cluster, production, kind), cluster.folder / "production.toml"
    config.write_text(f"archive = '{archive.store.location}'")
    archive.run("recover", "--archive", "off", staging)
    objects = archive.store.objects()
    assert "confirm --moved" in write_and_stop(cluster, staging, "--config", config, status=1)
    # Neither an archive of its own nor a later recovery makes it forget that it is a copy.
    write_and_stop(cluster, staging, "--archive", cluster.folder / "own")
    archive.run("recover", "--archive", "keep", staging)
    assert NOTHING in write_and_stop(cluster, staging, "--archive", archive.store.location, status=1)
    assert archive.store.objects() == objects
    archive.run("confirm", "--moved", staging)
    assert NOTHING not in write_and_stop(cluster, staging, "--archive", archive.store.location)
    assert archive.export()[1] == [[1], [2]]


def test_a_survivor_that_was_brought_to_another_machine_keeps_the_archive(cluster, archive, production):
    survivor = copy_of(cluster, production, is_elsewhere=True)
    archive.run("recover", "--archive", "keep", survivor)
    write_and_stop(cluster, survivor)
    assert archive.export()[1] == [[1], [2]]


@pytest.mark.parametrize("is_elsewhere", [False, True])
def test_a_copy_archives_only_once_it_has_replaced_its_original(cluster, archive, production, is_elsewhere):
    copy = copy_of(cluster, production, is_elsewhere)
    for _ in range(2):
        assert NOTHING in write_and_stop(cluster, copy, status=1)
    assert archive.export()[1] == [[1]]
    if is_elsewhere:
        archive.run("confirm", "--moved", copy)
    else:
        production.directory.rename(cluster.folder / "old")
    assert NOTHING not in write_and_stop(cluster, copy)
    assert archive.export()[1] == [[1], [2]]


def test_a_directory_that_stays_needs_no_confirmation_in_a_container_with_a_new_name(cluster, archive, production):
    options = production.directory / "dqlite-node.toml"
    text = re.sub("# Its machine:.*", '# Its machine: "other"', options.read_text())
    # Some sandboxes also give it another inode.
    options.write_text(re.sub(r"(creation time:) \d+", r"\1 1", text))
    write_and_stop(cluster, production.directory)
    assert archive.export()[1] == [[1], [2]]


def test_a_time_at_which_two_clusters_used_the_archive_needs_a_timeline(fleet, cluster, archive, production):
    [first] = fleet.objects("*/log")
    fleet.life(2)
    moment = now()
    fleet.write(cluster.start(production), 3)
    production.stop(status=1)
    archive.refused("had begun to use the archive", "export", "--from", fleet.location, "--at", moment, "app", "out.db")
    assert archive.export("--at", moment, "--timeline", first.parent.name)[1] == [[1]]
