"""`/readyz`, `/livez` and the metrics."""

import pytest
from harness import until
from roles.clusters import RoleCluster
from roles.proxies import NarrowNetwork


@pytest.mark.full
def test_a_rolling_restart_paced_by_readyz_keeps_the_quorum_though_catching_up_is_slow(server, folder):
    with NarrowNetwork() as network, RoleCluster(server, folder, network) as cluster:
        for _ in range(3):
            cluster.enlist()
        cluster.wait_for_readyz()
        assert cluster.letters() == "vvv", "ready nodes have their roles"
        for number in 1, 2, 3:
            restart_slowly(cluster, network, number)
            assert cluster.letters() == "vvv"


def restart_slowly(cluster, network, number):
    def has_heard_from_its_leader():
        leaders = cluster.metric(number, "dqlite_leader_changes_total")
        assert cluster.http(number, "GET /readyz")[0] == 503, f"node {number} lacks the last write"
        return leaders > 0

    cluster[number].stop()
    # This needs both other nodes, of which one has just become ready.
    for _ in range(7):
        cluster.write(1 << 20)
    committed = cluster.metric(cluster.leader(), "dqlite_commit_index")
    network.narrow.add(number)
    cluster.start(number)
    until("a node that has heard from its leader", has_heard_from_its_leader)
    cluster.wait_for_http(number, "GET /livez", 200, "live\n")
    assert cluster.metric(number, "dqlite_ready") == 0
    network.narrow.remove(number)
    cluster.wait_for_readyz(number)
    assert cluster.metric(number, "dqlite_applied_index") >= committed


def test_nodes_of_every_role_are_ready_with_a_leader_and_only_live_without_one(cluster):
    cluster.form("vvvsp", "--standbys", "1", "--role-grace", "1h")
    cluster.wait_for_readyz()
    cluster.kill(1, 2)
    for number, reason in (3, "no leader\n"), (4, "leader\n"), (5, "\n"):
        cluster.wait_for_http(number, "GET /readyz", 503, reason)
        cluster.wait_for_http(number, "GET /livez", 200, "live\n")
    cluster.start(1)
    cluster.wait_for_readyz(1, 3)
    # The stand-by is the replacement of node 2 until that returns.
    cluster.wait_for_http(4, "GET /readyz", 503, "it waits to become a voter\n")
    cluster.start(2)
    cluster.wait_for_readyz()


def test_a_node_with_more_voters_than_its_leader_is_ready_so_that_a_rolling_change_goes_on(cluster):
    cluster.form("vs", "--voters", "1")
    cluster.enlist("--voters", "3", "--standbys", "5")
    # It claims a vote, which the leader takes back.
    cluster.wait_for_roles("vss")
    cluster.wait_for_readyz(3)


def test_head_gets_no_body_and_a_label_has_the_exact_id_of_the_leader(cluster):
    cluster.form("v")
    for path in "/readyz", "/livez", "/metrics", "/checksums":
        cluster.wait_for_http(1, f"HEAD {path}", 200, "")
        assert cluster.http(1, f"HEAD {path}")[1] == ""
    leader = cluster.metric(1, "dqlite_leader_id")
    assert leader > 1 << 53, "a float cannot hold it"
    until("the label", lambda: f'dqlite_leader_info{{node="{leader}",leader="{leader}"}} 1\n' in cluster.http(1, "GET /metrics")[1])
