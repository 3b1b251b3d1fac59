"""Each situation of the harness has the effect that other scenarios rely on, and a cluster gets over it."""

import socket
import subprocess

import pytest
from harness import Failure, until

TABLE = "CREATE TABLE IF NOT EXISTS t(a PRIMARY KEY)"


def assert_silent(node):
    with pytest.raises(socket.timeout):
        socket.create_connection(tuple(node.address.split(":")), timeout=0.3)


def reaches(source, target, seconds):
    dial = f": </dev/tcp/{target.address.replace(':', '/')}"
    status = subprocess.call(["nsenter", "--net", f"--target={source.pid}", "timeout", str(seconds), "bash", "-c", dial])
    assert status in (0, 124), "a connection or silence expected"
    return status == 0


@pytest.mark.parametrize("host", ["server", "c_host", "go_host", "c_library"], indirect=True)
def test_a_leader_without_power_is_silent_and_catches_up_later(machines, host):
    machines.grow(3, host=host)
    machines.execute(TABLE)
    leader = machines.leader()
    machines.power_off(leader)
    assert_silent(leader)
    machines.execute("REPLACE INTO t VALUES(1)")
    machines.power_on(leader)
    assert machines.on_node(lambda node: node.open("app").query("SELECT a FROM t"), leader) == [[1]]


def test_links_fail_in_one_direction_or_both(machines, c_host):
    one, two = machines.grow(2, host=c_host)
    machines.block_dials(one)
    assert not reaches(one, two, 0.3) and reaches(two, one, 60)
    machines.cut(one)
    assert not reaches(two, one, 0.3)
    machines.heal()
    assert reaches(one, two, 60) and reaches(two, one, 60)


def test_dead_spares_are_silent_members(machines):
    machines.grow(1)
    machines.wait_until_healthy()
    assert machines.run("status", on=1).returncode == 0
    assert_silent(machines.add_dead_spares(2)[0])
    assert machines.roles() == {1: "voter", 2: "spare", 3: "spare"}


def test_a_write_waits_for_a_hung_disk(machines, host):
    machines.grow(1, host=host)
    machines.execute(TABLE)
    machines.hang_disk(1)
    write = machines.launch("sql", "app", "INSERT INTO t VALUES(1)")
    with pytest.raises(Failure, match="waited"):
        until("the write", lambda: not write.is_running(), seconds=1)
    machines.resume_disk(1)
    until("the row", lambda: machines.query("SELECT a FROM t") == [[1]])


def test_a_directory_is_rolled_back_cloned_and_emptied(cluster, c_host):
    cluster.grow(1, host=c_host)
    cluster.execute(f"{TABLE}; INSERT INTO t VALUES(1)")
    image = cluster.image(1)
    cluster.execute("INSERT INTO t VALUES(2)")
    clone = cluster.clone(1)
    cluster.roll_back(1, image)
    cluster.start(1)
    assert cluster.query("SELECT a FROM t") == [[1]]
    cluster.empty(1)
    cluster.start(1)
    assert cluster.query("SELECT name FROM sqlite_master") == []
    cluster.roll_back(1, clone.directory)
    cluster.start(1)
    assert cluster.query("SELECT a FROM t") == [[1], [2]]


def test_another_program_fills_a_disk(cluster):
    disk = cluster.mount_disk(cluster.new(), 64)
    disk.take(24)
    assert disk.free_mib() == 40
    disk.fill()
    assert disk.free_mib() == 0
    disk.release()
    cluster.join(1)
    cluster.execute(TABLE)
    assert disk.free_mib() < 64
