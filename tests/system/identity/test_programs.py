"""What programs do through the C API, alone and beside nodes of a library without identities."""

import json
import shutil
import subprocess
import sys

import pytest
from harness import Failure, Library, until
from harness.waiting import TIMEOUT
from identity.identities import FOREIGN, common_identity, identity

# dqlite_node_recover() on a directory, as LXD and go-dqlite's shell call it.
RECOVER = """
import ctypes, json, sys
class Info(ctypes.Structure):
    _fields_ = [("id", ctypes.c_uint64), ("address", ctypes.c_char_p)]
library, node, members = ctypes.CDLL("libdqlite.so.0"), ctypes.c_void_p(), json.loads(sys.argv[2])
infos = (Info * len(members))(*(Info(number, address.encode()) for number, address in members))
assert library.dqlite_node_create(ctypes.c_uint64(1), b"1", sys.argv[1].encode(), ctypes.byref(node)) == 0
assert library.dqlite_node_recover(node, infos, len(members)) == 0
"""


@pytest.fixture(scope="session", params=[pytest.param("sid", marks=pytest.mark.full), *(pytest.param(name, marks=pytest.mark.soak) for name in ("trixie", "bookworm"))])
def other(request, debian, build_folder):
    """A library without identities."""
    debian(request.param)
    return Library(request.param, build_folder)


def new_node(cluster, node_id):
    node = cluster.new("latency=50", environment={"LIBDQLITE_TRACE": "3"})
    node.id = node_id
    return node


def run_on(cluster, node, library):
    node.kill()
    cluster.start(node, host=library)


def voters(cluster, *libraries):
    """A new cluster with the IDs 1, 2, ..., and a table."""
    nodes = [new_node(cluster, number + 1) for number in range(len(libraries))]
    for node, library in zip(nodes, libraries):
        cluster.assign(cluster.start(node, host=library), "voter", nodes)
    cluster.on_leader(lambda leader: leader.open("app").execute("CREATE TABLE IF NOT EXISTS t(a PRIMARY KEY)"), nodes, retry=Failure)
    return nodes


def insert(cluster, nodes, value):
    cluster.on_leader(lambda leader: leader.open("app").execute("INSERT OR IGNORE INTO t VALUES(?)", [value]), nodes, retry=Failure)


def rows(cluster, nodes):
    return cluster.on_leader(lambda leader: [row[0] for row in leader.open("app").query("SELECT a FROM t ORDER BY rowid")], nodes, retry=Failure)


def recover(cluster, node, members):
    members = json.dumps([(member.id, member.address) for member in members])
    subprocess.run([sys.executable, "-c", RECOVER, node.directory, members], env=cluster.program.environment, check=True, timeout=TIMEOUT)


def stopped_with_a_lag(cluster, c_host):
    """Three nodes, of which the second lacks the last row."""
    nodes = one, two, three = voters(cluster, *[c_host] * 3)
    insert(cluster, nodes, "old")
    before = common_identity(nodes)
    # In term 1 nothing would tell the entry of a recovery from the row at the same index.
    cluster.transfer(three, nodes)
    two.kill()
    insert(cluster, nodes, "last")
    one.kill()
    three.kill()
    return nodes, before


def two_go_on(cluster, c_host, nodes, before):
    one, two, three = nodes
    for node in (one, two):
        run_on(cluster, node, c_host)
    insert(cluster, [one, two], "new")
    after = common_identity([one, two])
    assert after[0] != before[0] and after[1] == "recovered", f"a new identity expected, found {after}"
    run_on(cluster, three, c_host)
    one.wait_for_line(FOREIGN)
    assert rows(cluster, [one, two]) == ["old", "last", "new"] and identity(three) == before, "the old node has had an effect"
    return after


def copy_log(source, target, *patterns):
    for pattern in patterns:
        for path in target.directory.glob(pattern):
            path.unlink()
        for path in source.directory.glob(pattern):
            shutil.copy(path, target.directory)


def test_each_node_is_recovered_with_the_same_list_twice(cluster, c_host):
    nodes, before = stopped_with_a_lag(cluster, c_host)
    one, two, _ = nodes
    for _ in range(2):
        recover(cluster, one, [one, two])
    recover(cluster, two, [two, one])
    # Before they have met, and although the operator has repeated the command on one node.
    (first,) = {cluster.program.outcome("check", node.directory)[1].split("\ncluster")[1].split()[0] for node in (one, two)}
    after = two_go_on(cluster, c_host, nodes, before)
    assert first == after[0] + ",", f"{first} expected, found {after}"
    for node in (one, two):
        node.kill()
    for node in (one, two):
        recover(cluster, node, [one, two])
        run_on(cluster, node, c_host)
    insert(cluster, [one, two], "again")
    assert common_identity([one, two]) != after, "a later recovery needs another identity"


def test_the_recovered_directory_is_copied(cluster, c_host, patterns=("*",)):
    """As LXD does it."""
    nodes, before = stopped_with_a_lag(cluster, c_host)
    recover(cluster, nodes[0], nodes[:2])
    copy_log(nodes[0], nodes[1], *patterns)
    two_go_on(cluster, c_host, nodes, before)


def test_only_the_recovered_log_is_copied(cluster, c_host):
    """As the instructions of MicroK8s have it: the other node keeps the file with the old identity."""
    test_the_recovered_directory_is_copied(cluster, c_host, ("0*-0*", "open-*", "snapshot-*"))


def test_a_node_is_added_again_with_its_directory_after_a_recovery(cluster, c_host):
    """As LXD does it when one member is left with the vote."""
    (one, two, three), before = stopped_with_a_lag(cluster, c_host)
    recover(cluster, one, [one])
    run_on(cluster, one, c_host)
    insert(cluster, [one], "new")
    run_on(cluster, two, c_host)
    assert identity(two) == before, "the old identity expected"
    cluster.assign(two, "voter", [one])
    assert common_identity([one, two])[1] == "recovered", "the recovered identity expected"
    run_on(cluster, three, c_host)
    one.wait_for_line(FOREIGN)
    cluster.transfer(two, [one, two])
    assert rows(cluster, [one, two]) == ["old", "last", "new"] and identity(three) == before, "the old node has had an effect"


def test_an_old_node_with_a_members_id_and_address_is_refused(cluster, c_host):
    old = voters(cluster, *[c_host] * 2)
    common_identity(old)
    for node in old:
        node.kill()
    one, two, _ = new = voters(cluster, *[c_host] * 3)
    common_identity(new)
    two.kill()
    old[1].address = two.address
    run_on(cluster, old[1], c_host)
    insert(cluster, new, "new")
    old[1].wait_for_line(FOREIGN)
    assert identity(old[1]) != identity(one), "the old node has changed its cluster"


def test_the_first_node_comes_back_empty_as_with_the_c_library(cluster, c_host):
    one, *others = nodes = voters(cluster, *[c_host] * 3)
    cluster.transfer(others[0], nodes)
    before = common_identity(nodes)
    one.kill()
    cluster.on_leader(lambda leader: leader.call("remove", id=1), others, retry=Failure)
    shutil.rmtree(one.directory)
    run_on(cluster, one, c_host)
    cluster.assign(one, "voter", others)
    assert common_identity(nodes) == before, "the cluster's identity expected"


def test_a_cluster_gets_an_identity_in_a_rolling_upgrade(cluster, c_host, other):
    nodes = voters(cluster, *[other] * 3)
    for number, node in enumerate(nodes):
        run_on(cluster, node, c_host)
        cluster.transfer(node, nodes)
        insert(cluster, nodes, number)
    assert common_identity(nodes)[1] == "assigned", "an assigned identity expected"
    run_on(cluster, nodes[0], other)
    nodes[1].kill()
    insert(cluster, nodes, 3)
    assert rows(cluster, nodes) == [0, 1, 2, 3], "a row is lost"


def test_members_are_upgraded_while_the_only_one_with_the_identity_is_away(cluster, c_host, other):
    one, two, three = nodes = voters(cluster, c_host, other, other)
    before = common_identity([one])
    cluster.transfer(two, nodes)
    one.kill()
    four = new_node(cluster, 4)
    run_on(cluster, four, other)
    cluster.assign(four, "voter", [two, three])
    for node in (two, three, four):
        run_on(cluster, node, c_host)
    cluster.transfer(four, [two, three, four])
    assert common_identity([two, three, four])[1] == "assigned", "an assigned identity expected"
    # It knows neither the leader nor its identity.
    run_on(cluster, one, c_host)
    assert common_identity([*nodes, four]) == before, "the first identity expected"


def test_a_recovered_cluster_takes_nodes_without_identity_only_as_members(cluster, c_host, other):
    one, *old = nodes = voters(cluster, c_host, other, other)
    # Two followers would be a majority without the first node's disk, and the recovery could then lack the row.
    old[1].pause()
    insert(cluster, [one], "old")
    old[1].resume()
    cluster.transfer(old[0], nodes)
    for node in nodes:
        node.kill()
    recover(cluster, one, [one])
    run_on(cluster, one, c_host)
    insert(cluster, [one], "new")
    for node in old:
        run_on(cluster, node, other)
    insert(cluster, old, "beside")
    one.wait_for_line(FOREIGN)
    assert rows(cluster, [one]) == ["old", "new"], "the old nodes have had an effect"

    # Its own members may have no identity, even a leader that was added while this node was away.
    four, five, six = new = [new_node(cluster, number) for number in (4, 5, 6)]
    for node in new:
        if node is six:
            cluster.transfer(four, [one, four, five])
            one.kill()
        run_on(cluster, node, other)
        cluster.assign(node, "voter", [one, four, five])
    cluster.transfer(six, new)
    run_on(cluster, one, c_host)
    until("the new leader", lambda: one.call("leader")["id"] == six.id)
    five.kill()
    insert(cluster, [one, *new], "with its vote")
