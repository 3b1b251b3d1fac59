"""Nodes that stop responding without dying."""

import time

import pytest
from crash.pauses import DATABASE, ELECTION, LATENCY_MS, Pauses
from harness import until
from harness.probes import dump

pytestmark = [pytest.mark.shipped, pytest.mark.on_disk]

# Three election timeouts, on a machine that may be three times slower.
FAILOVER_SECONDS_MAX = 3 * 3 * ELECTION


@pytest.mark.lasts(35)
def test_paused_nodes_serve_no_stale_read_and_disturb_no_leader(cluster, c_host, chance, size):
    pauses, rounds = Pauses(cluster, c_host, chance), size("pauses", 6)
    pauses.run(rounds)
    assert pauses.registers.stale == []
    assert pauses.unanswered == 0
    assert max(pauses.failover_seconds) <= FAILOVER_SECONDS_MAX
    # A machine may be so busy that a leader is silent for an election timeout.
    assert len(pauses.needless_elections) <= max(1, rounds // 10)
    until("equal databases", lambda: len({dump(node, DATABASE) for node in cluster}) == 1)


def test_another_node_serves_while_a_function_holds_the_leaders_sqlite(cluster):
    """All of SQLite is behind one lock, as in Go programs, and the function cannot be interrupted."""
    cluster.grow(3, f"latency={LATENCY_MS}", environment={"LIBDQLITE_SQLITE_THREADS": "lock"})
    cluster.execute("CREATE TABLE IF NOT EXISTS t(a)")
    old, client = cluster.on_leader(lambda leader: (leader, leader.open("deaf")))
    # Compares 20 million places with 20 million bytes each.
    client.begin_query("SELECT instr(hex(zeroblob(40000000)), hex(zeroblob(20000000)) || '1')")
    for node in cluster:
        node.timeout = 1
    last_served = time.monotonic()

    def write(leader):
        nonlocal last_served
        leader.open("app").execute("INSERT INTO t VALUES(1)")
        if leader is old:
            # The function has not begun yet.
            last_served = time.monotonic()
        return leader is not old

    cluster.on_leader(write)
    assert time.monotonic() - last_served <= FAILOVER_SECONDS_MAX
