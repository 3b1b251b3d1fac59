"""One bad machine never stops the cluster, and `status` and the alerts agree with what a client gets."""

import errno
import itertools
import re
import time
from contextlib import closing, suppress

import pytest
from harness import Failure, Unavailable, until
from harness.client import Client
from harness.machines import Machines
from machines.test_health import METRICS_PORT, endpoint, get

TABLE = "CREATE TABLE IF NOT EXISTS t(a)"
WRITE = "REPLACE INTO t(rowid, a) VALUES(1, randomblob(3000))"
# Longer than a leader waits for its disk, and than an election after that.
STEADY_SECONDS = 25

DISKS = {
    "fine": lambda machines, node: None,
    "hangs": lambda machines, node: machines.hang_disk(node),
    "fails": lambda machines, node: machines.fail_disk(node, errno.EIO),
    "full": lambda machines, node: machines.fail_disk(node, errno.ENOSPC),
}
LINKS = {
    "up": lambda machines, node, other: None,
    "down": lambda machines, node, other: machines.cut(node, other),
    "cannot_dial": lambda machines, node, other: machines.block_dials(node, other),
    "cannot_be_dialled": lambda machines, node, other: machines.block_dials(other, node),
    "small_packets": lambda machines, node, other: machines.drop_large_packets(node, other),
}
# A follower's first link is the one to the leader.
PLACES = [
    *(("leader", *links) for links in itertools.combinations_with_replacement(LINKS, 2)),
    *(("follower", *links) for links in itertools.product(LINKS, ["up", "down"])),
]


def start(machines, count, *options):
    """Returns the voters, with the leader first."""
    machines.grow(count, "--metrics", f"0.0.0.0:{METRICS_PORT}", *options)
    machines.wait_until_healthy()
    machines.execute(TABLE)
    roles = machines.roles()
    return [machines.leader(), *(it for it in machines.followers() if roles[machines.number(it)] == "voter")]


def writes(machines):
    """Whether any node commits a write."""
    for node in machines.running():
        with suppress(Failure), closing(Client(node.address, timeout=3)) as client:
            client.call("open", filename="app", flags=0, vfs="")
            client.execute(WRITE)
            return True
    return False


def await_steady_writes(machines):
    failed_at = time.monotonic()

    def is_steady():
        nonlocal failed_at
        if not writes(machines):
            failed_at = time.monotonic()
        time.sleep(0.3)
        return time.monotonic() > failed_at + STEADY_SECONDS

    until("writes that go on", is_steady, seconds=180)


def alerts(machines):
    """The condition of DqliteNoLeader."""
    pages = []
    for node in machines.running():
        with suppress(Unavailable):
            pages.append(get(endpoint(node), "/metrics")[1])
    leaders = [it for it in pages if re.search(r"^dqlite_leader\{.*\} 1$", it, re.M)]
    stalled = [it for it in pages if 'problem="no_commits"} 1' in it]
    is_served = leaders or re.search(r"^dqlite_ready\{.*\} 1$", "".join(pages), re.M)
    return not is_served or (bool(stalled) and all(it in stalled for it in leaders))


@pytest.mark.soak
@pytest.mark.parametrize("disk", DISKS)
@pytest.mark.parametrize(("role", "first", "second"), PLACES)
def test_writes_go_on_beside_one_bad_machine(machines, disk, role, first, second):
    others = start(machines, 3)
    bad = others.pop(0 if role == "leader" else 1)
    for link, other in zip([first, second], others):
        LINKS[link](machines, bad, other)
    DISKS[disk](machines, bad)
    await_steady_writes(machines)
    assert machines.status()["code"] in ([0, 1] if disk == "fine" else [1])
    assert not alerts(machines)


@pytest.mark.soak
@pytest.mark.parametrize("other", ["hangs", "fails", "full", "off"])
@pytest.mark.parametrize("places", [(0, 1), (1, 0), (1, 2)], ids=["leader", "follower", "followers"])
def test_a_cluster_without_a_healthy_majority_is_down(machines, places, other):
    voters = start(machines, 3)
    machines.hang_disk(voters[places[0]])
    {**DISKS, "off": Machines.power_off}[other](machines, voters[places[1]])
    assert not writes(machines)
    until("the alert", lambda: alerts(machines), seconds=120)
    assert machines.status()["code"] == 2
    assert not writes(machines)


@pytest.mark.full
@pytest.mark.lasts(45)
@pytest.mark.parametrize("count", [pytest.param(1, marks=pytest.mark.soak), 4])
def test_a_long_stall_of_all_disks_is_an_outage_and_changes_no_role(machines, count):
    leader = start(machines, count, "--role-grace", "0")[0]
    until("all roles", lambda: "spare" not in machines.roles().values())
    roles = machines.roles()
    for node in machines:
        machines.hang_disk(node)
    assert not writes(machines)
    until("the alert", lambda: alerts(machines), seconds=120)
    status = machines.status()
    assert status["code"] == 2 and status["problems"][0].startswith("writes do not commit")
    for node in machines:
        machines.resume_disk(node)
    machines.wait_until_healthy()
    assert (machines.leader(), machines.roles(), alerts(machines)) == (leader, roles, False)


@pytest.mark.full
@pytest.mark.lasts(25)
def test_a_voter_whose_disk_hangs_is_replaced(machines):
    leader, hung, _ = start(machines, 4, "--role-grace", "1")
    machines.hang_disk(hung)
    until("a new voter", lambda: writes(machines) and machines.roles()[machines.number(hung)] == "spare", seconds=120)
    machines.power_off(leader)
    until("a write", lambda: writes(machines))


@pytest.mark.soak
@pytest.mark.lasts(55)
def test_a_voter_whose_disk_hangs_while_it_receives_a_snapshot_is_replaced(machines):
    leader, hung, _ = start(machines, 4, "--role-grace", "30")
    machines.power_off(hung)
    # A log that is far larger than the database.
    for _ in range(40):
        machines.execute("REPLACE INTO t(rowid, a) VALUES(2, randomblob(1000000))")
    machines.cut(hung)
    machines.start(hung, wait=False)
    until("the start", lambda: bool(hung.call("leader")))
    machines.hang_disk(hung)
    machines.heal()
    leader.wait_for(f"node {hung.id} gets the snapshot")
    assert machines.roles()[machines.number(hung)] == "voter"
    until("a new voter", lambda: writes(machines) and machines.roles()[machines.number(hung)] == "spare", seconds=120)
    # After three failures the leader sends entries instead, if it still has them.
    assert "attempt 3" not in leader.output()


def test_a_leader_that_stops_does_not_count_on_a_hung_voter(machines):
    leader, hung, _ = start(machines, 4, "--role-grace", "1h")
    machines.hang_disk(hung)
    machines.execute(WRITE)
    leader.stop()
    until("a write", lambda: writes(machines))


def test_a_follower_that_stops_does_not_count_on_a_hung_voter(machines):
    leader, hung, follower = start(machines, 4, "--role-grace", "1h")
    machines.hang_disk(hung)
    machines.execute(WRITE)
    until("the leader's verdict", lambda: hung.id not in machines.status(leader)["members"][0]["report"]["replicating"])
    follower.stop()
    until("a write", lambda: writes(machines))
