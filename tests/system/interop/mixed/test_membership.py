"""Changes of members and roles in mixed clusters."""

import itertools
import time

import pytest
from harness.membership import ROLES
from interop.assignments import MIXED, OURS, assignments
from interop.mixed.ledger import Load
from interop.mixed.tapped import eventually


@pytest.mark.row(1)
@assignments(MIXED)
def test_a_new_cluster_adds_and_promotes_members(tapped):
    """Bootstrap, add and promote a voter and a stand-by."""
    cluster = tapped().form(["voter", "voter", "stand-by"])
    load = Load(cluster)
    load.write(60)
    roles = cluster.roles()
    assert roles == {1: "voter", 2: "voter", 3: "stand-by"}, f"roles {roles}"
    cluster.assign(3, "voter")
    load.write(20)
    load.finish()


def fresh(cluster, number):
    """A node that was removed comes back empty; the founder with what it has: empty it would found another cluster."""
    if number in cluster.live():
        cluster.kill(number)
    if number != 1:
        cluster.empty(number)
    cluster.start(number)


def roles_are(cluster, expected):
    eventually(lambda: f"roles {expected}, found {cluster.roles()}", 15, lambda: cluster.roles() == expected)


def steps_down(cluster, number, request, **fields):
    """A change by which the leader gives up its vote. Refused while another change is on its way, so again until another node leads."""
    said = []

    def gone():
        leader = cluster.leader_now()
        if leader == number:
            said.append(cluster.ask(number, request, 10.0, **fields))
        return leader not in (None, number)

    eventually(lambda: f"node {number} ({cluster.kind(number)}) gives up its vote, leaders {cluster.leaders()}, answers {said[-3:]}", 30, gone, 0.1)


@pytest.mark.lasts(35)
@pytest.mark.row(13)
@assignments(MIXED)
def test_every_node_takes_every_role(tapped, often):
    """Membership: every role on every node, leaders that demote or remove themselves or die in the middle."""
    cluster = tapped().form()
    everyone = dict.fromkeys(cluster.members, "voter")
    load = Load(cluster)
    with load:
        for number in cluster.members:
            other = cluster.others(number)[0]
            cluster.transfer(other)
            for role in ("stand-by", "spare", "stand-by", "voter"):
                cluster.assign(number, role)
                roles_are(cluster, {**everyone, number: role})
        load.more(10)
        for number in cluster.members:
            cluster.transfer(number)
            others = cluster.others(number)
            steps_down(cluster, number, "assign", id=number, role=ROLES.index("stand-by"))
            roles_are(cluster, {**everyone, number: "stand-by"})
            cluster.assign(number, "voter")
            cluster.transfer(number)
            steps_down(cluster, number, "remove", id=number)
            roles_are(cluster, dict.fromkeys(others, "voter"))
            fresh(cluster, number)
            cluster.assign(number, "voter")
            load.more(5)
    # A single voter is left: it leads in the same term.
    for number in often([1, 2], [1, 2, 3]):
        cluster.transfer(number)
        left = cluster.others(number)[0]
        for other in cluster.members:
            if other not in (number, left):
                cluster.assign(other, "stand-by")
        steps_down(cluster, number, "assign", id=number, role=ROLES.index("stand-by"))
        assert cluster.leader_id() == left, f"node {cluster.leader_id()} leads, node {left} is the only voter"
        for other in cluster.members:
            if other != left:
                cluster.assign(other, "voter")
        load.write(10)
    # The leader dies between append and commit.
    for number in often([1], [1, 2, 3]):
        for reaches in (False, True):
            cluster.transfer(number)
            target = cluster.others(number)[0]
            witness = next(n for n in cluster.members if n not in (number, target))
            # With `reaches` one of the others has the entry, with its answer lost.
            cluster.rule([number], [target] if reaches else [target, witness], drop=True)
            cluster.rule([target, witness], [number], drop=True)
            cluster.ask(number, "assign", 0.4, id=target, role=ROLES.index("stand-by"))
            cluster.kill(number)
            cluster.heal()
            if not reaches:
                cluster.leader_id()
            # With the demotion in its log the witness needs the dead leader: of two voters both.
            cluster.start(number)
            # A leader of 1.11 leaves the tails of others alone until it has something to write.
            load.write(3)
            cluster.settle()
            roles = cluster.roles()
            assert roles in (everyone, {**everyone, target: "stand-by"}), f"roles {roles} after a change in which the leader died"
            cluster.assign(target, "voter")
            roles_are(cluster, everyone)
    load.finish()


@pytest.mark.row(14)
@assignments()
def test_membership_changes_survive_restarts(tapped, often, chance):
    """All stopped after three changes, started again one by one in all orders."""
    cluster = tapped().form()
    load = Load(cluster)
    load.write(10)
    orders = list(itertools.permutations(cluster.members))
    chance.shuffle(orders)
    for order in orders[:often(2, 6)]:
        leader = cluster.leader_id()
        changed = cluster.others(leader)[0]
        for role in ("stand-by", "spare", "voter"):
            cluster.assign(changed, role)
        for number in cluster.live():
            cluster.kill(number)
        for number in order:
            cluster.start(number)
            time.sleep(chance.uniform(0, 2 * cluster.election))
        cluster.leader_id()
        roles_are(cluster, dict.fromkeys(cluster.members, "voter"))
        load.write(10)
        cluster.settle()
    load.finish()


@pytest.mark.row(16)
@assignments()
def test_a_node_returns_at_another_address(tapped, often):
    """A node comes back at another address."""
    cluster = tapped().form()
    load = Load(cluster)
    with load:
        for number in often([2, 3], [1, 2, 3] * 3):
            cluster.transfer(cluster.others(number)[0])
            cluster.remove(number)
            cluster.stop(number)
            cluster.change_address(number)
            cluster.start(number)
            cluster.assign(number, "voter")
            load.more(10)
    for number in cluster.members:
        cluster.transfer(number)
    load.finish()


@pytest.mark.row(20)
@assignments(OURS)
def test_a_spare_is_sent_nothing(tapped, hosts):
    """A spare is sent nothing."""
    cluster = tapped(hosts=[*hosts, *[hosts[0]] * 3]).form(["voter"] * 3)
    load = Load(cluster)
    # A demoted voter asks for votes, and C delivers its answers even after a restart. So each leader gets a node that has never asked.
    for leader, spare in ((1, 4), (2, 5), (3, 6)):
        cluster.start(spare)
        cluster.transfer(leader)
        cluster.settle()
        began = time.time()
        cluster.assign(spare, None)
        load.write(10)
        time.sleep(10 * cluster.heartbeat)
        sent = [r for r in cluster.tap.records() if r.get("to") == spare and r.get("came", r.get("t", 0)) > began]
        assert not sent, f"{cluster.kind(leader)} sent to a spare: {sent[:2]}"
        cluster.assign(spare, "voter")
        load.write(10)
        cluster.settle()
        cluster.assign(spare, "spare")
        time.sleep(3 * cluster.heartbeat)
        began = time.time()
        load.write(10)
        time.sleep(10 * cluster.heartbeat)
        sent = [r for r in cluster.tap.records() if r.get("to") == spare and r.get("kind") in ("append_entries", "install_snapshot") and r["came"] > began]
        assert not sent, f"{cluster.kind(leader)} sent to a voter that became a spare: {sent[:2]}"
        cluster.remove(spare)
        cluster.kill(spare)
    load.finish()
