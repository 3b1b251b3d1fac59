"""How much memory a node takes: after many small commits on a database, and for many connections that scanned it once.

A node (tools/host.c) is filled with a table, loaded by the writers until it has committed often enough, and asked to scan the table
by each of the other connections, which then stay. While it is loaded, its resident memory is taken four times a second. The growth is
that of the last fifth of the figures: its largest and smallest against the median of those before, the first fifth apart. Flat is
within 2 % both ways.

With --endurance, three nodes serve a mixed load on 7 MB instead, while the lead moves and two of them restart. The remaining node has its
anonymous memory, descriptors, threads and disk space sampled. Each tenth of the requests gives a row with the medians of its second half,
and its highest sample of memory, since a node needs more while it leads. A server has a budget of 16 MiB, an archiver and a change feed;
`go` is Debian's dqlite-demo, which also runs on C. There it exits if it starts amid writes, so no node restarts in a comparison with C.
The target is at most a tenth more memory in the last row than in the first. The nodes inherit variables such as MALLOC_ARENA_MAX.
"""

from __future__ import annotations

import statistics
import sys
import tempfile
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from functools import partial
from pathlib import Path

from driver import OUT, Bench, Build, Figures, Parser, Results
from harness import Busy, Cluster, Failure, GoApp, Node, probes
from harness.busy import HOST_STEPS, SERVER_STEPS, BusyCluster

ROW_BYTES = 3600
FILL = f"WITH RECURSIVE n(i) AS (SELECT {{}} UNION ALL SELECT i + 1 FROM n WHERE i < {{}}) INSERT INTO load SELECT i, randomblob({ROW_BYTES}) FROM n"


def arguments(parser: Parser) -> None:
    parser.shared(runs=1, seconds=10, data=OUT)
    parser.number("--commits", 1_000_000, "the writers go on, --seconds at a time, until they have so many")
    parser.number("--writers", 16, "connections that write")
    parser.number("--connections", 1000, "connections that scan")
    parser.number("--mib", 50, "the size of the table")
    parser.add_argument("--endurance", choices=["server", "go"], help="the host for the mixed load")
    parser.number("--requests", 1_000_000, "the length of the mixed load")
    parser.flag("--verbose", "print the memory while the writers run")


@contextmanager
def sampled(take: Callable[[], float]) -> Iterator[list[float]]:
    over, samples = threading.Event(), list[float]()

    def repeat() -> None:
        while not over.wait(0.25):
            samples.append(take())

    (thread := threading.Thread(target=repeat)).start()
    try:
        yield samples
    finally:
        over.set()
        thread.join()


def last_fifth(samples: list[float]) -> Figures:
    if not (fifth := len(samples) // 5):
        return {}
    middle = statistics.median(samples[fifth:-fifth])
    return {f"last fifth, {name} %": (pick(samples[-fifth:]) / middle - 1) * 100 for name, pick in (("least", min), ("most", max))}


def measure(bench: Bench, build: Build) -> Results:
    options, rows = bench.options, bench.options.mib * 1024 * 1024 // (ROW_BYTES + 496)
    with bench.hosts(build, "busy=30000") as cluster:
        node = cluster[1]
        db, resident = node.open("load"), partial(probes.status_mib, node.pid, "VmRSS")
        db.execute("CREATE TABLE load(key INTEGER PRIMARY KEY, value)")
        for first in range(1, rows + 1, 250):
            db.execute(FILL.format(first, min(first + 249, rows)))
        database, peak, commits = int(str(db.query("PRAGMA page_count")[0][0])) / 256, resident(), 0
        with sampled(resident) as samples:
            while commits < options.commits:
                commits += bench.load(node.address, connections=options.writers, seconds=options.seconds, warmup=0, keys=rows, value=ROW_BYTES)["commits_ever"]
                peak = probes.status_mib(node.pid, "VmHWM")
                if options.verbose:
                    print(f"{commits:,} commits: peak {peak:.1f} MiB, now {resident():.1f} MiB", file=sys.stderr)
        yield "writers", {"database MiB": database, "commits": commits, "peak MiB": peak, "MiB beyond the database": peak - database, **last_fifth(samples)}
        before, connections = resident(), []
        for _ in range(options.connections):
            connections.append(node.open("load"))
            connections[-1].query("SELECT count(*), sum(length(value)) FROM load")
        added = resident() - before
        yield f"{options.connections:,} connections that scanned it", {"MiB": added, "KiB each": added * 1024 / max(options.connections, 1)}
        for connection in connections:
            connection.close()
        node.end_input()


def resources(node: Node) -> dict[str, float]:
    blocks = 0
    for path in node.directory.rglob("*"):
        with suppress(FileNotFoundError):
            blocks += path.stat().st_blocks
    counts = {name: len(list(Path(f"/proc/{node.pid}/{folder}").iterdir())) for name, folder in (("descriptors", "fd"), ("threads", "task"))}
    return {"anonymous MiB": probes.status_mib(node.pid, "RssAnon"), **counts, "disk MiB": blocks / 2048}


def endure(bench: Bench, build: Build) -> Results:
    is_server = bench.options.endurance == "server"
    host = build.server() if is_server else GoApp(build.name if build.is_c else str(build.folder))
    steps = ["transfer"] if any(it.is_c for it in bench.builds) else SERVER_STEPS if is_server else HOST_STEPS
    with tempfile.TemporaryDirectory(prefix="bench-") as folder, Cluster(host, folder=Path(folder)) as cluster:
        steady = cluster.grow(3, *(["--memory", "16M", "--pages", "write", "--archive", f"{folder}/archive"] if is_server else []))[0]
        # The C library also fails some queries with code 1 under this load.
        busy, memory = BusyCluster(cluster, seed=1, tolerated=Failure if build.is_c else Busy), []
        silently = ["sh", "-c", 'exec "$@" >/dev/null', "sh"]
        changes = ["changes", "--servers", cluster.servers(), "--state", f"{folder}/feed", "app"]
        feed = cluster.spawn("changes", *silently, *cluster.program.command, *changes) if is_server else None
        with busy.clients():
            for tenth in range(1, 11):
                requests, samples = bench.options.requests * tenth // 10, [resources(steady)]
                while busy.requests() < requests:
                    time.sleep(2)
                    busy.disturb(steps)
                    samples.append(resources(steady))
                if feed:
                    feed.require_running()
                medians = {name: statistics.median(sample[name] for sample in samples[len(samples) // 2 :]) for name in samples[0]}
                memory.append(medians["anonymous MiB"])
                yield f"{requests:,} requests", {**medians, "highest anonymous MiB": max(sample["anonymous MiB"] for sample in samples)}
    if busy.wrong_sums():
        raise Failure(f"{build.label}: {busy.wrong_sums()} queries gave a wrong sum")
    bench.target(build, "flat memory", memory[-1] <= 1.1 * memory[0])


def run(bench: Bench) -> None:
    if not bench.options.endurance:
        bench.prepare()
    bench.compare(partial(endure if bench.options.endurance else measure, bench))
