"""`status`, `/readyz` and the metrics agree, and "healthy" means that any one voter may be stopped."""

import json
import re
import time
from contextlib import closing
from http.client import HTTPConnection

import pytest
from harness import Unavailable, free_address, retry, until

# The time to notice a fault that the manual states.
NOTICE_SECONDS = 10
METRICS_PORT = 9081
WRITE = "CREATE TABLE IF NOT EXISTS t(a); INSERT INTO t VALUES(1)"


def get(address, path):
    try:
        with closing(HTTPConnection(address, timeout=60)) as connection:
            connection.request("GET", path)
            response = connection.getresponse()
            return response.status, response.read().decode()
    except ConnectionError as error:
        raise Unavailable(str(error)) from error


def endpoint(node):
    return f"{node.address.split(':')[0]}:{METRICS_PORT}"


def problems(address, metric="dqlite_problem"):
    return re.findall(rf'^{metric}{{.*problem="(\w+)"}} 1$', get(address, "/metrics")[1], re.M)


def wait_for_problem(cluster, text, on=None):
    def attempt():
        done = cluster.run("status", on=on)
        if done.returncode != 1 or text not in done.stdout:
            raise Unavailable(done.stdout)

    retry(f"degraded: {text}", attempt, seconds=120)


def test_a_hung_disk_shows_everywhere_and_only_its_node_is_not_ready(machines):
    machines.grow(3, "--metrics", f"0.0.0.0:{METRICS_PORT}")
    machines.wait_until_healthy()
    hung, sound = machines.followers()
    machines.hang_disk(hung)
    wait_for_problem(machines, f"{hung.address} has a disk that hangs")
    until("a node that is not ready", lambda: get(endpoint(hung), "/readyz") == (503, f"node {hung.id}: it has a disk that hangs\n"))
    until("the node's metric", lambda: "disk_stalled" in problems(endpoint(hung)))
    machines.execute(WRITE)
    until("the leader's metric", lambda: problems(endpoint(machines.leader()), "dqlite_peer_problem") == ["lags"])
    checks = [(machines.leader(), "/readyz"), (sound, "/readyz"), (hung, "/livez")]
    until("checks that pass", lambda: all(get(endpoint(node), path)[0] == 200 for node, path in checks))
    machines.resume_disk(hung)
    machines.wait_until_healthy()


# Each takes the cluster, its leader and its followers, and returns the repair and a voter that must not stop before that.
def follower_disk_hangs(machines, leader, one, other):
    machines.hang_disk(one)
    return lambda: machines.resume_disk(one), other


def leader_disk_hangs(machines, leader, one, other):
    return follower_disk_hangs(machines, one, leader, other)


def followers_are_cut(machines, leader, one, other):
    machines.cut(one, other)
    return machines.heal, leader


def follower_cannot_dial_the_leader(machines, leader, one, other):
    machines.block_dials(one, leader)
    return machines.heal, other


def follower_has_no_power(machines, leader, one, other):
    machines.power_off(one)
    return lambda: machines.power_on(one), leader


FAULTS = [follower_disk_hangs, leader_disk_hangs, followers_are_cut, follower_cannot_dial_the_leader, follower_has_no_power]


def stop_a_voter_once_healthy(machines, fault, writes):
    machines.wait_until_healthy()
    leader = machines.leader()
    repair, needed = fault(machines, leader, *(node for node in machines if node is not leader))
    noticed_by = time.monotonic() + NOTICE_SECONDS
    if writes:
        machines.execute(WRITE)
    is_late = False
    while not is_late:
        is_late = time.monotonic() > noticed_by
        if machines.status()["state"] != "healthy":
            repair()
            machines.wait_until_healthy()
            break
        time.sleep(0.5)
    machines.power_off(needed)
    machines.execute(WRITE)


@pytest.mark.shipped
@pytest.mark.parametrize("fault", FAULTS)
def test_a_healthy_cluster_survives_the_stop_of_a_voter(machines, fault):
    machines.grow(3)
    stop_a_voter_once_healthy(machines, fault, writes=False)


@pytest.mark.soak
@pytest.mark.parametrize("host", ["c_host", "go_host"], indirect=True)
@pytest.mark.parametrize("fault", FAULTS)
def test_so_does_one_in_another_host_that_has_written_meanwhile(machines, host, fault):
    machines.grow(3, host=host)
    stop_a_voter_once_healthy(machines, fault, writes=True)


@pytest.mark.shipped
@pytest.mark.parametrize("hidden", ["leader", "followers"])
def test_a_working_cluster_is_not_down_because_the_command_is_cut_off(machines, c_host, hidden):
    voters = machines.grow(3, host=c_host)
    (outside,) = machines.grow(1, host=c_host, role="stand-by")
    machines.wait_until_healthy()
    leader = machines.leader()
    unreachable = [node for node in voters if (node is leader) == (hidden == "leader")]
    machines.cut(outside, *unreachable)
    wait_for_problem(machines, f"{unreachable[0].address} does not answer", on=outside)


def test_a_mixed_cluster_is_healthy_under_an_idle_leader_of_either_library(cluster, c_host, c_library):
    nodes = [*cluster.grow(2, host=c_host), *cluster.grow(1, host=c_library)]
    cluster.execute(WRITE)
    cluster.wait_until_healthy()
    cluster.transfer(nodes[2])
    cluster.restart(nodes[0])
    cluster.wait_until_healthy()


def test_a_clone_is_named_and_another_name_of_a_node_is_not(cluster):
    (first,) = cluster.grow(1)
    cluster.execute(WRITE)
    cluster.program.require("status", "--servers", f"{first.address},{first.address.replace(':', ':0')}")
    first.stop()
    clone = cluster.start(cluster.clone(first))
    cluster.start(first)
    wait_for_problem(cluster, f"{clone.address} and {first.address} are both node {first.id}")


@pytest.mark.parametrize("options", ["--data missing", "--config missing", "--servers 127.0.0.1:1 --cert missing --key missing"])
def test_a_wrong_path_is_not_called_an_outage(server, options):
    text, data = (server.run("status", *options.split(), *more) for more in ([], ["--json"]))
    assert re.match("unknown: the cluster could not be asked: .*missing", text.stdout.splitlines()[-1])
    status = json.loads(data.stdout)
    assert (text.returncode, data.returncode, status["state"], status["asked"]) == (2, 2, "down", False)


def test_a_node_that_waits_for_its_peers_has_metrics(cluster):
    own, metrics = free_address(), free_address()
    cluster.start(cluster.new("--peers", f"{own},{free_address()}", "--metrics", metrics, address=own), wait=False)
    status, page = retry("the metrics", lambda: get(metrics, "/metrics"))
    assert status == 200 and 'dqlite_up{node="0"} 0\n' in page
    assert problems(metrics) == ["no_cluster"]
    assert [get(metrics, path)[0] for path in ("/livez", "/readyz")] == [200, 503]


def test_a_voter_that_would_refuse_programs_is_named(cluster):
    cluster.grow(2, "--pages=write")
    (third,) = cluster.grow(1)
    expected = f"{third.address} runs with --pages off, and programs need --pages write"
    until("the problem", lambda: cluster.status()["problems"] == [expected])
    cluster.restart(third, "--pages=write")
    cluster.wait_until_healthy()
