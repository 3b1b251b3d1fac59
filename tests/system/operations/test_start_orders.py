"""After a recovery that keeps two of three nodes, all three start in every order. The one that was left out must stay out.

Its log lacks rows, but counts as newer, since the entry of a recovery has term 1. The C library loses the rows.
"""

import itertools

import pytest
from harness import until
from operations.offline import copy_log_as_documented

RECOVERED, COPIED, STALE = NODES = 1, 2, 3
TRIALS = [(order, None) for order in itertools.permutations(NODES)]
# A node has no identity if it was emptied, or has only run the C library.
TRIALS += [((STALE, COPIED, RECOVERED), COPIED), ((COPIED, STALE, RECOVERED), STALE)]


def is_refused(cluster):
    assert not cluster[STALE].call("leader")["id"], "the stale node is part of a majority"
    return all(f"connection of a server closed: node {STALE} at" in node.output() for node in cluster.running() if node.id != STALE)


@pytest.mark.shipped
@pytest.mark.parametrize(("order", "without_identity"), TRIALS)
def test_a_stale_node_stays_out_of_a_recovery(cluster, c_host, recovery, order, without_identity):
    recovered, copied, stale = cluster.grow(3, "latency=50", host=c_host, environment={"LIBDQLITE_TRACE": "3"})
    cluster.on_node(lambda node: node.open("app").execute("CREATE TABLE IF NOT EXISTS t(a UNIQUE)"), stale)
    until("the identity of the stale node", (stale.directory / "cluster-id").exists)
    stale.kill()
    cluster.on_node(lambda node: node.open("app").execute("INSERT OR IGNORE INTO t VALUES(1)"), recovered)
    cluster.kill(copied, recovered)
    recovery.set_members(recovered.directory, [(node.id, node.address) for node in (recovered, copied)])
    copy_log_as_documented(recovered.directory, copied.directory)
    if without_identity:
        (cluster[without_identity].directory / "cluster-id").unlink()

    for number in order:
        cluster.start(number)
        if STALE in order[: order.index(number) + 1]:
            until("the refusal of the stale node", lambda: is_refused(cluster))
    assert cluster.query("SELECT a FROM t", among=[recovered, copied]) == [[1]]
    assert list(cluster.roles(recovered, copied)) == [RECOVERED, COPIED]
