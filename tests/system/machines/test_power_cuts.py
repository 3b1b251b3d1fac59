"""All nodes lose power at once under load, on real file systems that discard whatever was not synced."""

import itertools
import subprocess
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

import pytest
from harness import Client, Unavailable, until

pytestmark = [pytest.mark.check, pytest.mark.shipped, pytest.mark.parametrize("kind", ["ext4", "xfs"])]

CUTS, WRITERS = 3, 3


def start(machines, kind, *options, **setup):
    disks = [machines.mount_disk(machines.new(*options, **setup), 320, kind) for _ in range(3)]
    for node in machines:
        machines.join(node)
    machines.execute("CREATE TABLE IF NOT EXISTS t(id INTEGER PRIMARY KEY, a)")
    return disks


def value(key):
    return f"{key}." * (key * 997 % 3000)


def write_until_cut(machines, keys, count):
    """Cuts the power after this many commits, while more are under way. Returns the keys of the acknowledged ones."""
    acknowledged, clients, writers = [], [], []

    def connect(leader):
        clients.append(machines.enter_context(closing(Client(leader.address))))
        clients[-1].call("open", filename="app")
        return clients[-1]

    def write(client):
        for key in keys:
            try:
                client.execute("INSERT INTO t VALUES(?, ?)", [key, value(key)])
            except Unavailable:
                return
            acknowledged.append(key)

    def has_enough():
        # An election ends the writers early.
        if sum(not writer.done() for writer in writers) < WRITERS:
            writers.append(pool.submit(write, machines.on_leader(connect)))
        return len(acknowledged) >= count

    with ThreadPoolExecutor(WRITERS) as pool:
        try:
            until(f"{count} commits", has_enough)
        finally:
            machines.power_off(*machines)
            for client in clients:
                client.interrupt()
        for writer in writers:
            writer.result()
    return acknowledged


def lost_on(machines, node, acknowledged):
    rows = dict(machines.on_node(lambda leader: leader.open("app").query("SELECT id, a FROM t"), node))
    assert [key for key in rows if rows[key] != value(key)] == []
    assert machines.query("PRAGMA integrity_check") == [["ok"]]
    return set(acknowledged) - set(rows)


def test_a_power_cut_loses_no_acknowledged_write(machines, c_host, kind, chance):
    start(machines, kind, "latency=50", "snapshot=32,32", host=c_host)
    keys, acknowledged = itertools.count(), []
    for _ in range(CUTS):
        acknowledged += write_until_cut(machines, keys, chance.randrange(10, 80))
        # Any majority must have them all.
        *majority, last = chance.sample(list(machines), 3)
        machines.power_on(*majority)
        assert not lost_on(machines, machines.leader(), acknowledged)
        machines.power_on(last)
    for node in machines:
        assert not lost_on(machines, node, acknowledged)


def test_without_syncs_a_power_cut_loses_writes(machines, c_host, kind):
    """The control. The kernel may happen to write everything back just in time, so it has several tries."""
    disks, keys = start(machines, kind, "latency=50", host=c_host, environment={"DISK_IGNORES_SYNCS": "1"}), itertools.count()

    def loses_writes():
        subprocess.run(["sync", "--file-system", *(disk.path for disk in disks)], check=True)
        acknowledged = write_until_cut(machines, keys, 20)
        machines.power_on(*machines)
        return lost_on(machines, machines.leader(), acknowledged)

    assert any(loses_writes() for _ in range(CUTS))
