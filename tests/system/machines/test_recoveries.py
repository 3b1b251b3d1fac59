"""Members that return after a recovery or a rollback. One without writes of its own always catches up."""

from contextlib import closing, suppress

import pytest
from harness import Client, Failure, until
from harness.probes import dump
from identity.identities import common_identity
from identity.test_programs import recover

OPTIONS = "latency=60"
LOG = {"LIBDQLITE_TRACE": "3"}
DESCRIBE, FAILURE, METADATA = 18, 0, 10
SOAK = [pytest.mark.soak, pytest.mark.lasts(20)]


def mixes(*pairs):
    """Runs with this library alone, and in the soak with these for the returning node and for the others."""
    return pytest.mark.parametrize("hosts", ["c_host c_host", *(pytest.param(it, marks=SOAK) for it in pairs)], indirect=True)


@pytest.fixture
def hosts(request):
    return [request.getfixturevalue(name) for name in request.param.split()]


def grow(cluster, *hosts, role="voter"):
    return [cluster.join(cluster.new(OPTIONS, host=host, environment=LOG), role) for host in hosts]


def write(cluster, word, *among):
    cluster.execute("CREATE TABLE IF NOT EXISTS t(a PRIMARY KEY)", among=among)
    cluster.execute("REPLACE INTO t VALUES(?)", [f"<{word}>"], among=among)


def wait_for(word, *nodes):
    for node in nodes:
        until(f"{word} in {node.directory}", lambda node=node: f"<{word}>".encode() in dump(node, "app"))


def words_on(cluster, node, *among):
    """Makes the node lead."""
    return {row[0].strip("<>") for row in cluster.on_node(lambda it: it.open("app").query("SELECT a FROM t"), node, among)}


def restart(cluster, node, times):
    """Each start of an only voter commits a barrier in a new term."""
    for _ in range(times):
        node.kill()
        cluster.start(node)
        cluster.query("SELECT count(*) FROM sqlite_master", among=[node])


@mixes("last_library c_host", "c_library c_host")
def test_members_that_saw_later_elections_follow_the_recovered_one(cluster, hosts):
    """As LXD and Incus go on after a loss of quorum."""
    one, two, three = grow(cluster, hosts[1], hosts[0], hosts[0])
    cluster.transfer(two)
    write(cluster, "old")
    wait_for("old", one)
    one.kill()
    for node in (three, two, three):
        words_on(cluster, node)
    cluster.kill(two, three)
    recover(cluster, one, [one])
    cluster.start(one)
    write(cluster, "new")
    for node in (two, three):
        cluster.assign(cluster.start(node), "voter", [one, two])
    assert [words_on(cluster, node) for node in cluster] == [{"old", "new"}] * 3


@mixes("c_host last_library", "c_host c_library", "c_library c_host")
def test_a_recovery_on_every_member_keeps_one_whose_last_entry_differs(cluster, hosts):
    """As Incus changes addresses."""
    one, two, three = nodes = grow(cluster, hosts[1], hosts[0], hosts[1])
    write(cluster, "old")
    words_on(cluster, two)
    with closing(Client(two.address)) as client, suppress(Failure):
        cluster.kill(one, three)
        client.call("add", id=9, address="@nowhere")
    two.kill()
    for node in (one, three):
        cluster.start(node)
    cluster.query("SELECT a FROM t")
    cluster.kill(one, three)
    for node in nodes:
        recover(cluster, node, nodes)
    for node in (one, three):
        cluster.start(node)
    write(cluster, "new")
    cluster.start(two)
    assert [words_on(cluster, node) for node in (two, one, three)] == [{"old", "new"}] * 3


def test_a_recovered_clone_does_not_depose_its_original(cluster, c_host):
    one, two, three = nodes = cluster.grow(3, host=c_host, environment=LOG)
    write(cluster, "old")
    wait_for("old", *nodes)
    cluster.transfer(two)
    before, clone = common_identity(nodes), cluster.clone(one)
    # The original's own connections would expose the clone too.
    one.kill()
    recover(cluster, clone, [clone])
    cluster.start(clone)
    write(cluster, "clone", clone)
    for node in (two, three):
        cluster.assign(node, "stand-by", [clone])
        node.wait_for_line("is a recovered copy")
    write(cluster, "new", two, three)
    cluster.kill(two, three)
    for node in (two, three):
        cluster.start(node)
    assert (words_on(cluster, three, two, three), common_identity([two, three])) == ({"old", "new"}, before)


@pytest.mark.lasts(15)
@mixes("c_host last_library")
def test_a_stand_by_follows_its_only_voter_back_two_restarts(cluster, hosts):
    (voter,), (stand_by,) = grow(cluster, hosts[1]), grow(cluster, hosts[0], role="stand-by")
    write(cluster, "old")
    common_identity([voter, stand_by])
    image = cluster.image(voter)
    restart(cluster, voter, 2)
    cluster.assign(cluster.new(), None)
    until("the last entry on the stand-by", lambda: len(stand_by.call("cluster", format=1)["servers"]) == 3)
    cluster.roll_back(voter, image)
    cluster.start(voter)
    write(cluster, "new")
    wait_for("new", stand_by)
    assert len(stand_by.call("cluster", format=1)["servers"]) == 2


@mixes("c_host last_library", "c_host c_library")
def test_an_emptied_first_node_may_restart_before_it_is_added_again(cluster, hosts):
    one, *others = grow(cluster, hosts[0], hosts[1], hosts[1])
    write(cluster, "old")
    cluster.transfer(others[0])
    cluster.empty(one)
    cluster.remove(one)
    restart(cluster, one, 4)
    cluster.assign(one, "voter", others)
    assert words_on(cluster, one) == {"old"}


def test_a_first_node_returns_on_what_the_c_library_wrote_while_it_was_alone(cluster, c_host, c_library):
    (one,) = grow(cluster, c_library)
    write(cluster, "old")
    one.kill()
    image = cluster.image(one)
    cluster.start(one, host=c_host)
    others = grow(cluster, c_host, c_host)
    cluster.transfer(others[0])
    cluster.roll_back(one, image)
    write(cluster, "new", *others)
    wait_for("new", cluster.start(one))
    assert words_on(cluster, one) == {"old", "new"}
    common_identity([one, *others])


def test_a_node_that_has_given_up_says_why_and_looks_down_to_role_managers(cluster, c_host):
    (node,) = cluster.grow(1, host=c_host)
    write(cluster, "old")
    node.call("describe", format=0)
    node.kill()
    (node.directory / "diverged").write_text("a reason\n")
    cluster.start(node).wait_for_line("has diverged from the cluster's: a reason")
    with pytest.raises(Failure, match="this node is unavailable"):
        node.call("describe", format=0)


def test_a_member_at_the_address_of_another_takes_nothing_that_is_meant_for_that_one(cluster, c_host):
    (_,), (two, three) = grow(cluster, c_host), grow(cluster, c_host, c_host, role="stand-by")
    write(cluster, "old")
    wait_for("old", two, three)
    cluster.kill(two, three)
    two.address, three.address = three.address, two.address
    write(cluster, "new")
    cluster.start(three).wait_for_line("node 1 has dialed node 2, but that address leads to node 3")
    assert not any(b"<new>" in path.read_bytes() for path in three.directory.glob("open-*"))
    with closing(Client(three.address)) as client:
        kinds = [client.call_raw(DESCRIBE, bytes(8) + f"to node {it}".encode().ljust(16, b"\0"))[0] for it in (2, 3)]
    assert kinds == [FAILURE, METADATA]
