"""Web workers on three machines, with a database for each tenant. Each machine's first process embeds a node and forks the workers."""

import functools
import statistics

from harness import Cluster, free_address, until
from harness.waiting import TIMEOUT

from comparison import probes
from comparison.embedding import Embedding, Refused
from comparison.life import USUAL, Count, Life
from comparison.servers import TLS, find_leader

# The usual limit of a service.
LIMIT = ("prlimit", "--nofile=1024")
READ, WRITE = "SELECT a FROM t LIMIT 1", "INSERT INTO t VALUES(2)"
IDLE_DESCRIPTORS, WORKER_DESCRIPTORS, REQUEST_DIALS = "descriptors with nothing open", "descriptors that a worker opens", "dials per first request"


def live(run, has_leases):
    run.build.server(run.folder).require("certificate", "--dir", "certs", "127.0.0.1")
    addresses = [free_address() for _ in range(3)]
    options = [*TLS, "--peers", ",".join(addresses), "--reads", "local" if has_leases else "lease"]
    with Embedding(run.build, run.folder) as host, Cluster(host, None, *options, folder=run.folder) as cluster:
        for number, address in enumerate(addresses, 1):
            cluster.start(cluster.new("--metrics", cluster.metrics_address(number), address=address, wrapper=LIMIT), wait=False)
        for node in cluster:
            cluster.wait_until_ready(node)
        until("three voters", lambda: host[cluster[1]].call("roles") == ["voter"] * 3)
        for node in cluster:
            host[node].call("wait_until_ready", TIMEOUT)
        leader = find_leader(cluster)
        followers = [node for node in cluster if node is not leader]
        for tenant in range(run.load["tenants"]):
            host[leader].call("request", f"tenant{tenant}", "CREATE TABLE t AS SELECT 1 AS a")
        workers = {node: [host.fork(node) for _ in range(run.load["workers"])] for node in [*followers, leader]}

        writer, _ = host.fork(followers[0])
        writer.call("keep_open", "tenant0", READ, WRITE)
        if has_leases:
            until("a read lease", lambda: writer.call("execute", READ) and cluster.metrics(leader).get("dqlite_read_lease_holders"))
        # Only reads keep a lease.
        statements = (READ, WRITE) if has_leases else (WRITE,)
        run.results.update(probes.commit_costs(cluster, leader, lambda: writer.call("execute", *statements)))
        writer.close()
        serve_requests(run, cluster, [worker for machine in workers.values() for worker in machine])
        for machine in workers.values():
            for worker, _ in machine:
                worker.close()
        run.results["health"] = probes.distinct(probes.settled(functools.partial(host[node].call, "health"), "healthy") for node in cluster)
        run.begin_stops()
        run.results["stop of a follower"] = host.stop(followers[0])


def serve_requests(run, cluster, workers):
    """One request at a time, so that the counts do not depend on how many overlap. After an error no more are made."""
    dials, errors, inherited = [], "none", {pid: probes.descriptors(pid) for _, pid in workers}
    try:
        for worker, _ in workers:
            for tenant in range(run.load["tenants"]):
                before = probes.dials()
                if (rows := worker.call("request", f"tenant{tenant}", READ)) != [[1]]:
                    raise Refused(f"a read returned {rows}")
                dials.append(probes.dials() - before)
            worker.call("request", "tenant0", WRITE)
    except Refused as error:
        errors = note(run, error)
    run.results[IDLE_DESCRIPTORS] = probes.usage(list(cluster))[probes.DESCRIPTORS]
    # The leader's workers come last, and need no connection.
    run.results[REQUEST_DIALS] = statistics.median_low(dials[: 2 * run.load["workers"] * run.load["tenants"]] or [0])

    try:
        for worker, _ in workers if errors == "none" else ():
            for _ in range(run.load["connections"]):
                worker.call("keep_open", "tenant0", READ)
    except Refused as error:
        errors = note(run, error)
    run.results.update(probes.usage(list(cluster)))
    run.results[WORKER_DESCRIPTORS] = max(len(probes.descriptors(pid) - inherited[pid]) for _, pid in workers)
    run.results["errors"] = errors


def note(run, error):
    """Which call fails first, and so the error's text, differs between runs. The text goes to a log."""
    (run.folder / "request.log").write_text(f"{error}\n")
    return "a request fails"


ALL = ("workers", "tenants", "connections")
COUNTS = (
    Count(IDLE_DESCRIPTORS, ("workers", "tenants"), margin=4),
    Count(probes.DESCRIPTORS, ALL, margin=4),
    Count(WORKER_DESCRIPTORS, ("tenants", "connections"), margin=2),
    Count(probes.THREADS, ALL, margin=6),
    Count(probes.MEMORY, ALL, repeats=False),
    Count(probes.SYNCS),
    Count(probes.COMMIT_DIALS, repeats=False),
    Count(REQUEST_DIALS, repeats=False),
)
LOAD = {"workers": 3, "tenants": 6, "connections": 1}
LIFE = Life("web", functools.partial(live, has_leases=False), LOAD, (*COUNTS, Count(probes.MESSAGES, margin=1)), quick_sizes=(USUAL,))
# On a busy machine leases lapse, and workers then connect to the leader. Renewals add up to three messages to a commit.
LIFE_WITH_LEASES = Life("web-leases", functools.partial(live, has_leases=True), LOAD, (*COUNTS, Count(probes.MESSAGES, margin=3)), quick_sizes=())
