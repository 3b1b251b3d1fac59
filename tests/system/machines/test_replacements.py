"""Machines that come and go without an operator, as in an autoscaling group."""

import itertools
import re
import signal
import subprocess
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager, suppress
from functools import partial
from http.client import HTTPConnection

import pytest
from harness import ROOT, Client, Failure, Node, Unavailable, free_address, require, until
from harness.lan import SUBNET
from harness.probes import dump
from harness.waiting import TIMEOUT

TABLE = "CREATE TABLE IF NOT EXISTS t(a PRIMARY KEY)"
FORGET = "--forget-after=10s"
LONG_GRACE = "--role-grace=1h"
JOIN = "--join=group:9001"


def wait_for_roles(cluster, *roles):
    until(f"the roles {roles}", lambda: sorted(cluster.roles().values()) == sorted(roles))


def resolving(folder, addresses):
    """The wrapper for a node that finds these addresses under the name `group`, in this order."""
    require("unshare", "mount")
    etc = folder / f"etc-{len(list(folder.glob('etc-*')))}"
    etc.write_text("".join(f"{address.split(':')[0]} group\n" for address in addresses))
    return ["unshare", "--mount", "sh", "-c", 'mount --bind "$0" /etc/hosts && RESOLV_MULTI=on exec "$@"', str(etc)]


def in_group(machines, *options, first=()):
    """A new node for which the group's name leads to itself, then to `first`, then to the nodes that run."""
    own = f"{SUBNET}{len(list(machines)) + 1}"
    return machines.new(*options, wrapper=resolving(machines.folder, [own, *first, *(node.address for node in machines.running())]))


def why_not_ready(node):
    with closing(HTTPConnection(node.address.split(":")[0], 9100, timeout=TIMEOUT)) as connection:
        connection.request("GET", "/readyz")
        response = connection.getresponse()
        return None if response.status == 200 else response.read().decode()


def is_ready(node):
    return why_not_ready(node) is None


@contextmanager
def load(machines):
    """Writes rows until the block ends. Yields those that were acknowledged."""
    acknowledged, ended = [], threading.Event()

    def write():
        for row in itertools.takewhile(lambda _: not ended.wait(0.05), itertools.count()):
            for node in machines.running():
                # A machine that loses power during a request never answers it.
                with suppress(Unavailable), closing(Client(node.address, 2)) as client:
                    client.call("open", filename="app")
                    client.execute("REPLACE INTO t VALUES(?)", [row])
                    acknowledged.append(row)
                    break

    with ThreadPoolExecutor() as pool:
        writer = pool.submit(write)
        try:
            yield acknowledged
        finally:
            ended.set()
            writer.result()


def wait_for_write(acknowledged):
    count = len(acknowledged)
    until("another write", lambda: len(acknowledged) > count)


@pytest.mark.full
@pytest.mark.parametrize(
    "ends",
    [
        pytest.param(["stop", "kill"], id="processes", marks=pytest.mark.lasts(40)),
        pytest.param(["power_off"], id="power", marks=[pytest.mark.soak, pytest.mark.lasts(180)]),
    ],
)
def test_five_machines_are_replaced_in_a_row_under_load(machines, chance, ends):
    """As an orchestrator does it: the oldest machine goes as soon as the newest is ready."""
    options = [FORGET, "--role-grace=2", "--metrics=0.0.0.0:9100"]
    end = {"stop": Node.stop, "kill": Node.kill, "power_off": machines.power_off}
    machines.grow(3, *options)
    machines.execute(TABLE)
    with load(machines) as acknowledged:
        for _ in range(5):
            wait_for_write(acknowledged)
            old = machines.running()[0]
            end[chance.choice(ends)](old)
            # The name still has the old machine.
            new = machines.start(in_group(machines, *options, first=[old.address]), JOIN)
            until("a ready replacement", partial(is_ready, new))
        wait_for_write(acknowledged)
    until("three members", lambda: machines.roles() == {6: "voter", 7: "voter", 8: "voter"})
    machines.wait_until_healthy()
    assert set(acknowledged) <= {row for (row,) in machines.query("SELECT a FROM t")}


def test_a_replacement_is_not_ready_while_the_dead_voter_has_its_vote(machines):
    machines.grow(3, LONG_GRACE)
    dead = machines.followers()[0]
    dead.kill()
    (new,) = machines.grow(1, LONG_GRACE, "--metrics=0.0.0.0:9100")

    def waits_for_the_vote():
        role, reason = machines.roles()[4], why_not_ready(new)
        assert reason
        return role == "stand-by" and "waits to become a voter" in reason

    machines.execute(TABLE)
    until("a stand-by that waits for the vote", waits_for_the_vote)
    until("the data on the replacement", lambda: b"CREATE TABLE" in dump(new, "app") and waits_for_the_vote())
    machines.start(dead)
    until("a ready stand-by", lambda: is_ready(new))


@pytest.mark.lasts(15)
def test_replacements_stay_unready_after_a_change_of_leader(machines):
    """The new leader has not added them, and would promote only one."""
    machines.grow(3, LONG_GRACE)
    dead, successor = machines.followers()
    dead.kill()
    new = machines.grow(2, LONG_GRACE, "--metrics=0.0.0.0:9100")
    wait_for_roles(machines, *["voter"] * 3, *["stand-by"] * 2)
    until("two replacements", lambda: all("waits to become a voter" in (why_not_ready(node) or "") for node in new))
    machines.transfer(successor)
    with pytest.raises(Failure, match="waited 4 s"):
        until("a ready replacement", lambda: any(map(is_ready, new)), 4)
    machines.start(dead)
    until("ready stand-bys", lambda: all(map(is_ready, new)))


@pytest.mark.parametrize(
    ("stopped", "members", "grace"),
    [
        ("leader follower", 5, "1h"),
        ("follower follower", 5, "1h"),
        *(pytest.param(*it, marks=pytest.mark.soak) for it in [("follower leader", 5, "1h"), ("leader follower", 4, "1h"), ("leader follower", 5, "0")]),
    ],
)
def test_two_voters_that_stop_together_leave_a_working_cluster(cluster, chance, stopped, members, grace):
    voters = cluster.grow(3, f"--role-grace={grace}")
    cluster.grow(members - 3, f"--role-grace={grace}")
    wait_for_roles(cluster, *["voter"] * 3, *["stand-by"] * (members - 3))
    leader = cluster.leader()
    followers = (node for node in voters if node is not leader)
    nodes = [leader if word == "leader" else next(followers) for word in stopped.split()]
    for node in nodes:
        node.send_signal(signal.SIGTERM)
        # The second signal may arrive at any step of the first handover.
        time.sleep(chance.choice([0, 0, 0.002, 0.01, 0.05]))
    assert [node.wait() for node in nodes] == [0, 0]
    cluster.execute(TABLE)


@pytest.mark.soak
@pytest.mark.parametrize("has_tls", [False, True])
def test_nodes_join_together_through_a_name_that_leads_to_all_of_them(machines, folder, has_tls):
    machines.program.require("certificate", "--dir", folder / "certs", "db")
    tls = ["--cert", str(folder / "certs/1.crt"), "--key", str(folder / "certs/1.key")] if has_tls else []
    machines.start(machines.new(*tls), "--new-cluster")
    nodes = [in_group(machines, *tls, JOIN, "--bind=0.0.0.0:9001", first=[f"{SUBNET}{other}"]) for other in (3, 2)]
    machines.power_on(*nodes)
    machines.program.wait_until_healthy([node.address for node in machines], *tls)
    assert 'join = ["group:9001"]' in (nodes[0].directory / "dqlite-node.toml").read_text()


def test_a_name_that_leads_only_to_the_joiner_is_refused(machines):
    node = machines.start(in_group(machines), JOIN, wait=False)
    assert node.wait() == 1
    assert "group:9001 leads only to this one" in node.output()


@pytest.mark.lasts(35)
def test_a_silent_member_is_forgotten_and_keeps_its_files_but_one_that_loads_is_not(machines):
    *_, loading, silent = machines.grow(3, FORGET, "--voters=1", role=None)
    machines.execute(TABLE)
    until("the data on the stand-by", lambda: b"CREATE TABLE" in dump(silent, "app"))
    loading.stop()
    machines.hang_disk(loading)
    machines.start(loading, wait=False)
    # It would be the first to go.
    machines[1].wait_for(f"at {loading.address} does not answer")
    silent.stop()
    segments = {path: path.read_bytes() for path in silent.directory.glob("0*-0*")}
    machines[1].wait_for(f"at {silent.address} has been silent for too long")
    assert not loading.says_ready()
    until("the removal", lambda: list(machines.roles()) == [1, 2])
    machines.resume_disk(loading)
    machines.wait_until_ready(loading)

    machines.start(silent, environment={"LIBDQLITE_SERVER_REFRESH_MS": "200"}, wait=False)
    assert silent.wait() != 0
    assert "was removed from its cluster" in silent.output()
    assert segments
    assert all(path.read_bytes() == data for path, data in segments.items())


@pytest.mark.soak
@pytest.mark.lasts(40)
def test_a_spare_that_the_leader_cannot_dial_is_not_forgotten(machines):
    leader, hidden, silent = machines.grow(3, "--forget-after=20", "--voters=1", "--standbys=0", role=None)
    machines.block_dials(leader, hidden)
    leader.wait_for(f"{hidden.address} cannot be reached")
    silent.kill()
    until("the removal", lambda: 3 not in machines.roles())
    assert list(machines.roles()) == [1, 2]


@pytest.mark.soak
@pytest.mark.lasts(240)
def test_the_preferred_voter_leads_unless_an_operator_has_chosen_another(cluster):
    # In this order, since the first better voter that has been healthy for a minute takes over.
    small, near, _ = (cluster.grow(1, f"--lead={word}")[0] for word in ("avoid", "prefer", "any"))

    def other_leader():
        time.sleep(0.5)
        return not cluster.leads(small) and cluster.leader()

    assert until("a transfer", other_leader, 180) is near
    assert cluster.run("transfer", small.address).returncode == 0
    with pytest.raises(Failure, match="waited 90 s"):
        until("a transfer", other_leader, 90)
    cluster.restart(near)
    until("the preferred leader", lambda: other_leader() is near, 240)


@pytest.mark.soak
@pytest.mark.lasts(100)
def test_an_operator_can_choose_the_node_that_already_leads(cluster):
    first, _, _ = (cluster.grow(1, f"--lead={word}")[0] for word in ("any", "any", "prefer"))
    assert cluster.run("transfer", first.address).stdout == f"{first.address} is already the leader\n"
    with pytest.raises(Failure, match="waited 90 s"):
        until("a transfer", lambda: time.sleep(0.5) or not cluster.leads(first), 90)


def test_the_manuals_steps_carry_over_all_stored_options(cluster):
    nodes = cluster.grow(3, "--pages=write", "--network-latency=60", "--slow-statement=7s")
    old = nodes[2]
    old.kill()
    cluster.remove(old)
    (command,) = re.findall(r"^(sed .*) /var/lib/dqlite.old/(.*)$", (ROOT / "docs/operating/members.md").read_text(), re.MULTILINE)
    subprocess.run(f"{command[0]} {old.directory}/{command[1]}", shell=True, cwd=cluster.folder, check=True)
    new = cluster.join(cluster.new(f"--config={cluster.folder / 'options.toml'}"))
    cluster.wait_until_healthy()

    def stored(node):
        return [line for line in (node.directory / "dqlite-node.toml").read_text().splitlines() if not line.startswith(("address", "bind", "join", "# "))]

    assert stored(new) == stored(old)


@pytest.mark.lasts(25)
def test_a_replacement_with_the_address_of_a_dead_voter_takes_its_place(cluster):
    cluster.grow(3, FORGET)
    cluster.execute(TABLE)
    leader, dead = cluster.leader(), cluster.followers()[0]
    dead.kill()
    join = f"--join={leader.address}"
    refused = cluster.serve("without-the-option", dead.address, join, wait=False)
    assert refused.wait() == 1 and "remove it first" in refused.output()
    new = cluster.serve("new", dead.address, join, FORGET, wait=False)
    new.wait_for("removed the silent node")
    new.wait_for("serves at")
    until("three working voters", lambda: cluster.status(leader)["state"] == "healthy" and b"CREATE TABLE" in dump(new, "app"))
    assert dead.id not in {member["id"] for member in leader.call("cluster", format=1)["servers"]}


@pytest.mark.soak
@pytest.mark.lasts(35)
def test_a_replacement_with_the_address_of_a_dead_stand_by_replaces_a_dead_voter(cluster):
    """The leader forgets nobody while a voter is down."""
    options = FORGET, "--role-grace=2"
    cluster.grow(3, *options)
    wait_for_roles(cluster, *["voter"] * 3)
    leader, voter = cluster.leader(), cluster.followers()[0]
    (stand_by,) = cluster.grow(1, *options)
    wait_for_roles(cluster, *["voter"] * 3, "stand-by")
    cluster.kill(stand_by, voter)
    new = cluster.serve("new", stand_by.address, f"--join={leader.address}", *options, wait=False)
    new.wait_for("serves at")
    cluster.wait_until_healthy()


def test_a_node_with_the_address_of_a_running_member_is_refused_in_spite_of_forget_after(cluster):
    first, second, third = cluster.grow(3, FORGET)
    mistaken = cluster.serve("mistaken", second.address, f"--join={first.address}", f"--bind={free_address()}", FORGET, wait=False)
    assert mistaken.wait() == 1 and "remove it first" in mistaken.output()
    cluster.wait_until_healthy(first, second, third)
