"""A member whose disk is too slow for a read lease."""

import pytest
from comparison import builds
from comparison.embedding import Embedding
from comparison.servers import find_leader
from harness import Cluster, compile_shim, free_address, slow_syncs, until


@pytest.mark.soak
@pytest.mark.lasts(40)
def test_a_slow_holder_loses_its_lease_is_reported_and_gets_it_back(dist, program_path, folder):
    shim = compile_shim(slow_syncs.SOURCE, folder)
    addresses = [free_address() for _ in range(3)]
    options = ["--peers", ",".join(addresses), "--reads", "local"]
    with Embedding(builds.of_checkout(dist, program_path, folder / "site"), folder) as host, Cluster(host, None, *options, folder=folder) as cluster:
        for number, address in enumerate(addresses, 1):
            environment = slow_syncs.variables(shim, folder / f"slow{number}", seconds=0.15)
            cluster.start(cluster.new("--metrics", cluster.metrics_address(number), address=address, environment=environment), wait=False)
        for node in cluster:
            cluster.wait_until_ready(node)
        until("three voters", lambda: host[cluster[1]].call("roles") == ["voter"] * 3)
        leader = find_leader(cluster)
        holder = next(node for node in cluster if node is not leader)
        host[leader].call("keep_open", "app", "CREATE TABLE t(a)")
        host[holder].call("keep_open", "other", "CREATE TABLE t(a)")

        def after_some_load():
            """The numbers of holders and of members that are denied a lease, and the health."""
            host[holder].call("execute", "SELECT * FROM t")
            host[leader].call("execute", *["INSERT INTO t VALUES(1)"] * 10)
            metrics = cluster.metrics(leader)
            withheld = sum(value for name, value in metrics.items() if name.startswith("dqlite_peer_read_lease_withheld"))
            return metrics["dqlite_read_lease_holders"], withheld, host[leader].call("health")

        until("a read lease", lambda: after_some_load() == (1, 0, "healthy"))
        slow_file = folder / f"slow{cluster.number(holder)}"
        slow_file.touch()
        until("the end of the lease", lambda: after_some_load()[:2] == (0, 1))
        leader.wait_for("it gets no read lease until it keeps up")
        problem = f"{holder.address} has not stored the leader's entries in time: its disk or link is too slow for a read lease"
        until("a problem in the health", lambda: problem in after_some_load()[2])
        slow_file.unlink()
        until("the lease again", lambda: after_some_load() == (1, 0, "healthy"))
