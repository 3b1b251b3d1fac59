"""Starts of `dqlite-node` on a directory that is copied, moved, outdated, damaged or only just begun."""

import json
import re
from pathlib import Path

import pytest
from harness import compile_shim, retry, until

ROW = "CREATE TABLE IF NOT EXISTS t(a PRIMARY KEY); REPLACE INTO t VALUES(1)"
QUICK = {"LIBDQLITE_SERVER_REFRESH_MS": "200"}


def original_and_clone(cluster):
    original = cluster.add()
    cluster.execute(ROW)
    return original, cluster.clone(original)


def assert_serves(cluster, node):
    assert cluster.query("SELECT a FROM t", among=[node]) == [[1]]


def contents(directory):
    return {path.name: path.read_bytes() for path in directory.iterdir() if path.name != "dqlite-lock"}


@pytest.mark.parametrize("option", ["--join", "--peers"])
def test_a_clone_of_a_running_node_is_refused_and_joins_once_it_is_empty(cluster, option):
    original, clone = original_and_clone(cluster)
    before = contents(clone.directory)
    cluster.start(clone, option, cluster.servers(), wait=False)
    until("the refusal", lambda: not clone.is_running())
    assert f"{option}: {clone.directory} is a copy of the node that runs at {original.address}" in clone.output()
    assert (clone.exit_status(), contents(clone.directory)) == (1, before)
    cluster.empty(clone)
    cluster.start(clone, option, cluster.servers())
    assert set(cluster.roles(original)) == {1, 2}


@pytest.mark.parametrize("option", ["--join", "--peers"])
def test_a_node_moves_with_a_warning_and_an_original_that_returns_still_starts(cluster, option):
    original, clone = original_and_clone(cluster)
    original.stop()
    cluster.start(clone, option, cluster.servers()).wait_for(f"{option} is not used")
    assert_serves(cluster, clone)
    cluster.restart(clone, option, cluster.servers())
    assert "copy" not in clone.output()
    cluster.start(original, option, cluster.servers()).wait_for(f"the node at {clone.address} has this node's ID")
    assert_serves(cluster, original)


def test_a_copy_that_is_not_told_to_join_starts_in_spite_of_a_kept_list(cluster):
    original, other = original_and_clone(cluster)
    cluster.restart(original, "--join", other.address)
    assert_serves(cluster, cluster.start(cluster.clone(original)))


def test_a_recovered_copy_is_a_cluster_of_its_own(cluster, server):
    _, clone = original_and_clone(cluster)
    server.require("recover", clone.directory)
    assert_serves(cluster, cluster.start(clone))
    assert cluster.status(1)["cluster"] != cluster.status(2)["cluster"]


def test_a_spare_finds_its_cluster_through_join_after_all_members_were_replaced(cluster, server):
    options = ["--voters=1", "--standbys=0", "--role-grace=0"]
    first, spare = cluster.grow(2, *options, environment=QUICK)
    spare.stop()
    (last,) = cluster.grow(1, *options, environment=QUICK)
    cluster.restart(first, "--never-vote")
    until("a new sole voter", lambda: cluster.roles(last)[1] != "voter")
    first.stop()
    retry("the removal", lambda: server.attempt("remove", "--servers", last.address, first.address))
    cluster.start(spare, "--join", last.address)
    until("a current list", lambda: last.address in (spare.directory / "node-store").read_text())
    assert cluster.run("sql", "app", ROW, on=spare).returncode == 0


def test_a_first_write_survives_a_stop_right_after_it(cluster, folder):
    node = cluster.new(environment={"LD_PRELOAD": str(compile_shim(Path(__file__).with_name("slow_server_info.c"), folder))})
    cluster.start(node, "--new-cluster", wait=False).wait_for("server-info is delayed")
    cluster.execute(ROW)
    cluster.restart(node)
    assert_serves(cluster, node)


def findings(cluster):
    return json.loads(cluster.run("verify", "--json").stdout)["findings"]


def test_verify_finds_a_damaged_server_info_and_its_remedy_works(cluster):
    node = cluster.add()
    cluster.execute(ROW)
    path = node.directory / "server-info"
    for damaged in (b"\xff", b"", f"v1\n{node.address}\n{node.id ^ 1}\n".encode(), None):
        if damaged is None:
            path.unlink()
        else:
            path.write_bytes(damaged)
        (finding,) = findings(cluster)
        assert finding["problem"] == "server-info is damaged or missing"
    path.write_text("\n".join(re.search(r"lines (\S+), (\S+) and (\S+)", finding["action"]).groups()) + "\n")
    assert findings(cluster) == []
    cluster.restart(node)
    assert_serves(cluster, node)


@pytest.mark.parametrize("name", ["node-store", "metadata1"])
def test_verify_finds_other_files_that_a_start_would_refuse(cluster, name):
    node = cluster.add(environment={"LIBDQLITE_SERVER_REFRESH_MS": "3600000"})
    cluster.execute(ROW)
    (node.directory / name).write_bytes(b"\xff" * 32)
    (finding,) = findings(cluster)
    assert name in finding["problem"]


def test_a_running_node_rewrites_a_damaged_list_of_members(cluster):
    path = cluster.add(environment=QUICK).directory / "node-store"
    right = path.read_bytes()
    path.write_bytes(b"\xff")
    until("the list", lambda: path.read_bytes() == right)
