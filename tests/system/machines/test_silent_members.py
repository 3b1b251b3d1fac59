"""Roles, commands and hosts beside machines that drop all packets. go-dqlite dials those under one lock, for 5 s each."""

import json
import os
import time
from contextlib import suppress
from pathlib import Path

import pytest
from harness import until

TABLE = "CREATE TABLE IF NOT EXISTS t(a PRIMARY KEY)"
DEAD_SPARES = 20
HOSTS = ["server", pytest.param("go_host", marks=pytest.mark.shipped)]


def wait_for_role(machines, node, role):
    until(f"{node.address} as a {role}", lambda: machines.roles()[machines.number(node)] == role)


def sockets_of(process):
    found = set()
    for descriptor in Path(f"/proc/{process.pid}/fd").iterdir():
        with suppress(OSError):
            found.add(os.readlink(descriptor))
    return {name for name in found if name.startswith("socket:")}


@pytest.mark.parametrize(
    ("host", "option"), [("c_host", "roles=3,0"), pytest.param("server", "--role-grace=0", marks=pytest.mark.shipped)], indirect=["host"]
)
def test_a_voter_is_replaced_by_a_node_that_is_listed_after_dead_spares(machines, host, option):
    for node in machines.grow(3, option, host=host, role=None):
        wait_for_role(machines, node, "voter")
    machines.add_dead_spares(DEAD_SPARES)
    failed = machines.followers()[0]
    (successor,) = machines.grow(1, option, host=host, role=None)
    machines.power_off(failed)
    wait_for_role(machines, successor, "voter")
    wait_for_role(machines, failed, "spare")


def test_a_stand_by_behind_a_one_way_link_does_not_keep_another_from_voting(machines, c_host):
    *voters, stuck, healthy = (machines.new("roles=3,2", host=c_host) for _ in range(5))
    machines.block_dials(stuck)
    for node in machines:
        wait_for_role(machines, machines.join(node, None), "voter" if node in voters else "stand-by")
    machines.power_off(machines.followers()[0])
    wait_for_role(machines, healthy, "voter")
    machines.execute(TABLE)
    assert machines.roles()[machines.number(stuck)] != "voter"


def test_commands_on_a_go_host_do_not_keep_it_from_a_restarted_voter(machines, go_host):
    """Dials to all silent members in turn would take minutes."""
    machines.grow(3, host=go_host)
    machines.execute(TABLE)
    machines.add_dead_spares(DEAD_SPARES)
    leader, (off, restarted) = machines.leader(), machines.followers()
    machines.power_off(off)
    archiver = machines.launch("archive", "--to", "store", on=leader)
    until("a degraded status", lambda: machines.run("status", on=leader).returncode == 1)
    machines.kill(restarted)
    machines.start(restarted)
    machines.execute("REPLACE INTO t VALUES(1)")
    archiver.require_running()


@pytest.mark.parametrize("host", HOSTS, indirect=True)
def test_commands_reach_the_running_members_among_silent_ones(machines, host):
    """Waiting for each silent member in turn would exceed the time limit."""
    machines.grow(3, host=host)
    machines.execute(TABLE)
    spares = machines.add_dead_spares(DEAD_SPARES)
    off = machines.leader()
    machines.power_off(off)
    written = machines.run("sql", "--timeout=60", "app", "REPLACE INTO t VALUES(1)", on=machines.running()[0])
    assert written.returncode == 0, written.stderr
    leader, (follower,) = machines.leader(), machines.followers()
    verify = machines.launch("verify", "--json", "--timeout=60", on=follower)
    assert machines.run("status", "--timeout=60", on=leader).returncode == 1
    until("the end of verify", lambda: not verify.is_running())
    outcome = json.loads(verify.output())
    assert (outcome["result"], outcome["findings"]) == ("incomplete", [])
    assert {it["node"] for it in outcome["unchecked"]} == {node.address for node in (off, *spares)}
    machines.power_on(off)
    until("a complete verification", lambda: machines.run("verify", on=follower).returncode == 0)


@pytest.mark.full
def test_the_archiver_keeps_its_connections(cluster):
    cluster.grow(3)
    cluster.execute(TABLE)
    archiver, opened = cluster.launch("archive", "--to", "store"), {}

    def ports_in_use_for_several_reports():
        now, held = time.monotonic(), sockets_of(archiver)
        lasting = {name for name in held if now - opened.setdefault(name, now) > 9}
        rows = map(str.split, Path(f"/proc/{archiver.pid}/net/tcp").read_text().splitlines()[1:])
        return {int(row[2][-4:], 16) for row in rows if f"socket:[{row[9]}]" in lasting}

    ports = {int(node.address.split(":")[1]) for node in cluster}
    until("a lasting connection to each member", lambda: ports_in_use_for_several_reports() == ports)
