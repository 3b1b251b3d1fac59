"""A start or a command that refuses a directory with an empty or missing file has changed neither data nor members."""

import re

import pytest
from harness import until

SMALL = ["server-info", "node-store", "dqlite-node.toml", "cluster-id", "metadata1", "metadata2", "server-info node-store", "metadata1 metadata2"]


def contents(directory):
    """A missing file counts as empty."""
    return {path.name: data for path in directory.iterdir() if path.is_file() and (data := path.read_bytes()) and path.name != "dqlite-lock"}


def losses(cluster, node, files):
    """Yields once for each way to lose each of the files, and then brings the directory back."""
    image = cluster.image(node)
    for names in files:
        for is_missing in False, True:
            for path in (node.directory / name for name in names.split()):
                path.write_bytes(b"")
                if is_missing:
                    path.unlink()
            yield names, is_missing
            cluster.roll_back(node, image)


def is_refused(cluster, node, *options):
    cluster.start(node, *options, wait=False)
    until("a start or a refusal", lambda: not node.is_running() or " serves at " in node.output())
    return not node.is_running()


def stopped_node(cluster, count):
    node = cluster.grow(count)[-1]
    cluster.execute("CREATE TABLE IF NOT EXISTS t AS SELECT 1")
    node.stop()
    return node


@pytest.mark.parametrize("option", ["--peers", "--join"])
def test_a_member_without_its_identity_is_refused_and_stays_a_member(cluster, option):
    node = stopped_node(cluster, 3)
    for loss in losses(cluster, node, ["server-info", *(["server-info node-store"] if option == "--peers" else [])]):
        before = contents(node.directory)
        assert is_refused(cluster, node, option, cluster.servers()), loss
        assert (contents(node.directory), set(cluster.roles())) == (before, {1, 2, 3}), loss
        assert ("write three lines" if loss[0] == "server-info" else "keep a copy") in node.output(), loss
    listed = (node.directory / "node-store").read_text().split()
    (node.directory / "server-info").write_text(f"v1\n{node.address}\n{listed[listed.index(node.address) + 1]}\n")
    cluster.start(node, option, cluster.servers())
    cluster.wait_until_healthy()


@pytest.mark.parametrize("options", ["--peers", "--forget-after 10s --join"])
def test_a_killed_member_with_nothing_but_its_log_is_refused_and_stays_a_member(cluster, options):
    node = cluster.grow(3)[-1]
    node.kill()
    for loss in losses(cluster, node, ["server-info node-store metadata1 metadata2"]):
        before = contents(node.directory)
        assert is_refused(cluster, node, *options.split(), cluster.servers()), loss
        assert (contents(node.directory), set(cluster.roles())) == (before, {1, 2, 3}), loss
        assert "keep a copy" in node.output(), loss


@pytest.mark.parametrize("options", [[], ["--new-cluster"]])
def test_an_only_member_serves_its_data_or_is_refused_unchanged(cluster, options):
    node = stopped_node(cluster, 1)
    for loss in losses(cluster, node, SMALL):
        before = contents(node.directory)
        if is_refused(cluster, node, *options):
            assert contents(node.directory) == before, loss
        else:
            assert cluster.query("SELECT * FROM t") == [[1]], loss


@pytest.mark.parametrize("command", ["check DIR", "recover DIR", "renumber DIR OLD=a:1", "restore --new DIR --address a:1 app=FILE"])
def test_a_command_that_fails_has_changed_nothing(cluster, server, folder, command):
    node = stopped_node(cluster, 1)
    server.require("export", "--from", node.directory, "app", folder / "file")
    words = [it.replace("OLD", node.address).replace("FILE", str(folder / "file")) if it != "DIR" else node.directory for it in command.split()]
    for loss in losses(cluster, node, SMALL):
        before = contents(node.directory)
        status, output = server.outcome(*words)
        assert status == 0 or contents(node.directory) == before, (loss, output)


def test_a_restored_node_without_its_list_of_members_is_refused_before_it_runs(cluster, server, folder):
    server.require("export", "--from", stopped_node(cluster, 1).directory, "--all", folder / "backup")
    node = cluster.new()
    server.require("restore", "--new", node.directory, "--address", node.address, folder / "backup")
    cluster.start(node).stop()
    for name in "info.yaml", "node-store":
        (node.directory / name).unlink()
    before = contents(node.directory)
    assert is_refused(cluster, node) and contents(node.directory) == before
    (node.directory / "node-store").write_text("\n".join(re.search(r"lines (\S+), (\S+), (\S+) and (\S+)", node.output()).groups()), "utf-16")
    cluster.start(node)
    assert cluster.query("SELECT * FROM t") == [[1]]
