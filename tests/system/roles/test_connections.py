"""The connections on which the leader checks its members."""

import time

import pytest
from comparison.probes import dials
from harness import until


@pytest.fixture
def server(server):
    """The members refresh their lists as rarely as by default."""
    del server.environment["LIBDQLITE_SERVER_REFRESH_MS"]
    return server


@pytest.mark.lasts(25)
def test_an_idle_cluster_keeps_its_connections_and_notices_a_frozen_member_and_a_dead_one(cluster, private_network):
    def is_quiet():
        """The checks of the members, the voters' reports and a refresh all fall into this time."""
        before = dials()
        time.sleep(11)
        return dials() - before <= 1

    cluster.form("vvvp", "--standbys", "0")
    until("a time with no dial but a renewal", is_quiet)
    leader = cluster.leader()
    frozen, dead = (node for node in list(cluster)[:3] if node is not leader)
    until("a follower without clients", lambda: cluster.metric(dead, "dqlite_clients") == 0)

    frozen.pause()
    leader.wait_for(f"at {frozen.address} does not answer")
    frozen.resume()
    leader.wait_for(f"at {frozen.address} answers again")
    cluster.kill(dead)
    cluster.wait_for_absence(dead)
