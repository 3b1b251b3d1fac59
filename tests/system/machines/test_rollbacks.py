"""Machines that are emptied or rolled back: the cluster keeps one leader and one history."""

import sqlite3
from contextlib import closing

import pytest
from harness import until

LOG = {"LIBDQLITE_TRACE": "3"}
DIVERGED = "its history has diverged from the cluster's"
ROWS = "SELECT a FROM t ORDER BY a"


def write(cluster, values, *among):
    cluster.execute("CREATE TABLE IF NOT EXISTS t(a PRIMARY KEY)", among=among)
    for value in values:
        cluster.execute("REPLACE INTO t VALUES(?)", [value], among=among)


def rows_on(cluster, node, *among):
    """Makes the node lead, so it has all entries."""
    return [row[0] for row in cluster.on_node(lambda it: it.open("app").query(ROWS), node, among)]


def exported(cluster, node):
    cluster.program.require("export", "--from", node.directory, "app", cluster.folder / "app.db")
    with closing(sqlite3.connect(cluster.folder / "app.db")) as connection:
        return [row[0] for row in connection.execute(ROWS)]


def roll_back_first_node(cluster, host):
    """Node 1 gets an image with row 1, from before the others joined. They have row 2 too."""
    cluster.grow(1, host=host, environment=LOG)
    write(cluster, [1])
    until("the cluster's identity on disk", (cluster[1].directory / "cluster-id").exists)
    image = cluster.image(1)
    cluster.grow(2, host=host, environment=LOG)
    write(cluster, [2])
    cluster.roll_back(1, image)
    cluster.leader(2, 3)


@pytest.mark.parametrize("elections", [1, 2])
def test_a_first_node_from_before_the_others_joined_catches_up(cluster, c_host, elections):
    roll_back_first_node(cluster, c_host)
    if elections == 2:
        cluster.transfer(cluster.followers()[0])
    cluster.start(1).wait_for("this directory is an old copy")
    write(cluster, [3], 2, 3)
    assert rows_on(cluster, 1) == [1, 2, 3]
    cluster.kill(1)
    assert exported(cluster, cluster[1]) == [1, 2, 3]


def test_a_first_node_that_took_writes_alone_keeps_them_and_stays_out(machines, c_host):
    roll_back_first_node(machines, c_host)
    machines.cut(1)
    stray = machines.start(1)
    write(machines, [9], 1)
    machines.heal()
    stray.wait_for(DIVERGED)
    until("the mark", (stray.directory / "diverged").exists)
    machines.cut(1)
    machines.kill(1)
    machines.start(1)
    assert not machines.leads(1)
    assert machines.query(ROWS) == [[1], [2]]
    machines.kill(1)
    assert exported(machines, stray) == [1, 9]


@pytest.mark.full
@pytest.mark.parametrize("remedy", ["replace", "recover"])
def test_a_member_that_missed_a_rollback_of_the_others_stays_out_until_the_remedy(cluster, remedy):
    one, two, stray = cluster.grow(3)
    write(cluster, [0])
    cluster.wait_until_healthy()
    images = {node: cluster.image(node) for node in (one, two)}
    # With the higher term it would win any election.
    for leader in [two, one] * 3 + [stray]:
        cluster.transfer(leader)
    write(cluster, range(1, 5))
    cluster.kill(one, two)
    stray.stop()
    for node, image in images.items():
        cluster.roll_back(node, image)
        cluster.start(node, wait=False)
    write(cluster, range(10, 30))
    cluster.start(stray, wait=False)
    until("the end of the stray node", lambda: not stray.is_running())
    assert DIVERGED in stray.output()
    assert cluster.status()["code"] == 1
    assert DIVERGED in cluster.program.run("check", stray.directory).stdout
    assert exported(cluster, stray) == list(range(5))
    if remedy == "replace":
        cluster.program.require("remove", "--servers", one.address, stray.address)
        cluster.empty(stray)
        cluster.join(stray)
        cluster.wait_until_healthy()
        assert rows_on(cluster, stray) == [0, *range(10, 30)]
    else:
        cluster.kill(one, two)
        cluster.program.require("recover", stray.directory)
        cluster.start(stray)
        assert rows_on(cluster, stray) == list(range(5))
