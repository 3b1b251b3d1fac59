"""Joins, promotions, transfers and archivers finish on disks and links that stay slow."""

import threading
from concurrent.futures import ThreadPoolExecutor

import pytest
from harness import Cluster, Network, slow_syncs, until
from harness.machine import compile_shim, free_address

TABLE = "CREATE TABLE IF NOT EXISTS t(a)"


@pytest.fixture
def syncs_of(folder):
    """The variables of a node whose syncs take this long once the file `slow` exists."""
    shim = compile_shim(slow_syncs.SOURCE, folder)
    return lambda seconds: slow_syncs.variables(shim, folder / "slow", seconds)


@pytest.mark.soak
def test_nodes_join_together_although_each_commit_outlasts_the_search_for_the_leader(cluster, folder, syncs_of):
    cluster.grow(3, "--standbys", "0", environment=syncs_of(7))
    cluster.wait_until_healthy()
    (folder / "slow").touch()
    for node in [cluster.start(cluster.new(), "--join", cluster[1].address, wait=False) for _ in range(2)]:
        cluster.wait_until_ready(node)
    assert len(cluster.roles()) == 5


@pytest.mark.soak
def test_a_transfer_outlasts_slow_votes(cluster, folder, syncs_of):
    cluster.grow(3, environment=syncs_of(2))
    cluster.wait_until_healthy()
    (folder / "slow").touch()
    cluster.execute(TABLE)
    cluster.execute("INSERT INTO t VALUES(1)")
    target = cluster.followers()[0]
    done = cluster.run("transfer", "--timeout", "1m", target.address)
    assert (done.stdout, done.stderr) == (f"{target.address} leads\n", "")


@pytest.mark.soak
def test_a_slow_stand_by_replaces_a_voter_while_writes_go_on(cluster, folder, syncs_of):
    cluster.grow(3, "--role-grace", "3")
    cluster.grow(1, environment=syncs_of(3.5))
    until("a stand-by", lambda: cluster.roles()[4] == "stand-by")
    cluster.execute(TABLE)
    (folder / "slow").touch()
    ended = threading.Event()

    def write():
        while not ended.wait(0.2):
            cluster.execute("INSERT INTO t VALUES(1)")

    with ThreadPoolExecutor() as pool:
        writer = pool.submit(write)
        try:
            cluster.followers()[0].kill()
            until("the promotion", lambda: cluster.roles()[4] == "voter", seconds=150)
        finally:
            ended.set()
        writer.result()


@pytest.mark.soak
def test_an_archiver_follows_over_a_slow_link(server, folder):
    with Network(round_trip_ms=1200) as network, Cluster(server, folder=folder) as cluster:
        far, near = free_address(), free_address()
        network.route(1, far, near)
        cluster.spawn("node", *server.command, "--data", "data", "--address", far, "--bind", near, "--new-cluster").wait_for("serves at")
        cluster.spawn("archive", *server.command, "archive", "--servers", far, "--timeout", "1m", "--to", "store").wait_for("archiving to")


@pytest.mark.soak
def test_distant_peers_found_a_cluster(server, folder):
    addresses = [free_address() for _ in range(3)]
    options = ["--peers", ",".join(addresses), "--network-latency", "1s"]
    with Network(round_trip_ms=2000) as network, Cluster(server, network, *options, folder=folder) as cluster:
        nodes = [cluster.start(cluster.new(address=it), wait=False) for it in addresses]
        until("a founder", lambda: any(node.says_ready() for node in nodes))
