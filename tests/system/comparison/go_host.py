"""A Go host with three nodes: Debian's `dqlite-demo`, which uses go-dqlite's package `app`."""

from harness import Cluster, GoApp

from comparison import probes
from comparison.builds import SETTINGS
from comparison.life import USUAL, Count, Life
from comparison.sql_load import put_under_load


def live(run):
    server = run.build.server(run.folder)
    with Cluster(GoApp(str(run.build.libraries)), folder=run.folder) as cluster:
        for number in 1, 2, 3:
            cluster.add(environment={**SETTINGS, "LIBDQLITE_METRICS": cluster.metrics_address(number), "LIBDQLITE_TRACE": "3"})
        run.results["roles"] = probes.settled(lambda: probes.distinct(cluster.roles().values()), "voter")
        leader = cluster.leader()
        run.results["rows"] = str(put_under_load(run, cluster, leader, leader.open, run.load["clients"]))
        run.results["status"] = probes.settled(lambda: server.status([leader.address])["state"], "healthy")
        if not run.is_quick:
            run.results.update(probes.idle_dials())
        run.begin_stops()
        run.results["exit status of a follower"] = probes.stop(cluster.followers()[0])


BOTH = ("clients", "databases")
LIFE = Life(
    "go",
    live,
    usual={"clients": 4, "databases": 2},
    counts=(
        Count(probes.DESCRIPTORS, BOTH, margin=2),
        # Go's runtime starts a thread whenever the others are blocked.
        Count(probes.THREADS, margin=6, repeats=False),
        Count(probes.MEMORY, BOTH, repeats=False),
        Count(probes.MESSAGES, margin=1),
        Count(probes.SYNCS),
        Count(probes.COMMIT_DIALS, repeats=False),
        Count(probes.IDLE_DIALS, margin=6, repeats=False),
    ),
    quick_sizes=(USUAL,),
)
