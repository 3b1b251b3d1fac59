"""Three nodes: loads through the leader, failover, catching up, installation of a snapshot, and memory.

A BUILD may also be A+B+C: three libraries in one cluster, in the order in which they join. Each run starts a fresh cluster, on the
libc and SQLite of `compare`. Clients reach the leader directly. Failover has a round trip of 2 ms, and the other events have none.
The full size is --runs 5 --seconds 3 --size 1024 --commits 1000000.

--only also takes failover, catchup, install and memory. --only kubernetes runs the loads of benches/kubernetes instead of all others,
through go-dqlite and without delay. They need Go and ss, and their disk figures need --seconds 20, to span several snapshots.
"""

from __future__ import annotations

import os
import re
import statistics
import time
from contextlib import closing, suppress
from functools import partial
from pathlib import Path

import kubernetes_load
from driver import PATIENT, Bench, Build, Figures, Parser, Table, machine, pages, ratio, report
from harness import Client, Cluster, Failure, Node, probes, until

from . import compare
from .compare import Load

READ_WRITE = "fill=1 queries=1 statements=1"
# Their first statement is that of the writers: a node cannot tell the two apart by it.
READ_ONLY = "fill=1 connections=4 reads=100 read_queries=4"
LOADS = [
    Load("1 client: SELECT", [], "fill=1 connections=1 reads=100", "reads"),
    Load("1 client: BEGIN, 10 SELECT, COMMIT", [], "fill=1 connections=1 reads=100 read_queries=10", "reads"),
    Load("1 client: write", [], "connections=1", "commits"),
    Load("1 client: BEGIN, 4 SELECT, write, COMMIT", [], "fill=1 connections=1 queries=4 statements=1 begin=plain", "commits"),
    Load("16 writers", [PATIENT], "connections=16", "commits"),
    Load("16 writers, default settings", [], "connections=16", "commits"),
    Load("64 writers", [PATIENT], "connections=64", "commits"),
    Load("16 clients: BEGIN IMMEDIATE, SELECT, write, COMMIT", [PATIENT], f"connections=16 {READ_WRITE} begin=immediate", "commits"),
    Load("16 clients: BEGIN, SELECT, write, COMMIT", [PATIENT], f"connections=16 {READ_WRITE} begin=plain", "commits"),
    Load("16 clients: BEGIN IMMEDIATE, default settings", [], f"connections=16 {READ_WRITE} begin=immediate", "commits"),
    Load("16 clients: BEGIN, default settings", [], f"connections=16 {READ_WRITE} begin=plain", "commits"),
    Load("4 read-only clients: BEGIN, 4 SELECT, COMMIT", [PATIENT], READ_ONLY, "reads"),
    Load("4 read-only clients, 16 that read and write", [PATIENT], f"{READ_ONLY} writers=16 {READ_WRITE} begin=plain", "reads"),
    Load("16 readers", [], "connections=16 reads=100", "reads"),
    Load("16 readers, 1 writer", [PATIENT], "connections=16 reads=100 writers=1", "reads"),
    # As many writes as a C library's writer gets done without delay: what the reads themselves cost.
    Load("16 readers, 1 writer of 100 commits/s", [PATIENT], "connections=16 reads=100 writers=1 writer_rate=100", "reads"),
]
FAILOVER_RTT = 2
# Seconds that a cluster is left alone before its leader is killed: a node that has just started may hold back its vote.
SETTLE = 2


def arguments(parser: Parser) -> None:
    compare.arguments(parser)
    parser.rtt("0,1,10")
    parser.number("--tries", 5, "of failover")
    parser.number("--lag", 100, "MiB of log, in catchup")
    parser.number("--size", 256, "MiB of data, in install")
    parser.number("--snapshots", 0, "entries between two snapshots, and kept behind one, in install; 0 for the nodes' default")
    parser.flag("--pause", "wait for a line of standard input before the part of install that is measured")
    parser.number("--commits", 50_000, "in memory")
    parser.add_argument("--memory-seconds", type=float, default=5, help="how long a C library writes, which is too slow for so many commits")


def once(bench: Bench, load: Load, rtt: float, build: Build) -> Figures:
    with bench.hosts(build, *load.node_options, count=3, rtt=rtt or None, metrics=True) as cluster:
        leader = cluster.leader()
        if "fill=1" in load.words:
            # In a run of its own, whose processor time does not count.
            bench.load(leader.address, "fill=1 connections=1 reads=100 seconds=0 warmup=0")
        before = machine.processor_seconds(cluster)
        figures = bench.load(leader.address, load.words.replace("fill=1", ""), pid=leader.pid, seconds=bench.options.seconds, warmup=0.5, label=load.name)
        done = max(figures["commits_ever"] if load.counted == "commits" else figures["reads"]["count"], 1)
        # Of reads those of the warm-up are not counted.
        share = 1 if load.counted == "commits" else figures["seconds"] / (figures["seconds"] + 0.5)
        processor_us = round((machine.processor_seconds(cluster) - before) * 1e6 * share / done, 1)
        return dict(figures, processor_us=processor_us, peak_mib=max(memory_mib(cluster).values()), rtt_ms=rtt)


def medians(bench: Bench, load: Load, rtt: float) -> dict[str, Figures]:
    bench.prepare()
    return {label: report.median_run(runs, load.counted) for label, runs in bench.turns(load.name, bench.sides, partial(once, bench, load, rtt)).items()}


def failover(bench: Bench, build: Build, silent: bool = False) -> Figures:
    """Milliseconds from kill -9 of the leader to an acknowledged write of a client that asks the others who leads.

    A `silent` leader gets SIGSTOP instead. Like a dead machine, it closes no connection.
    """
    took = []
    with bench.hosts(build, count=3, rtt=FAILOVER_RTT, metrics=True) as cluster:
        write(cluster, "CREATE TABLE IF NOT EXISTS t(n INTEGER PRIMARY KEY)")
        for number in range(bench.options.tries):
            time.sleep(SETTLE)
            write(cluster, f"INSERT INTO t VALUES({number * 2})")
            leader = cluster.leader()
            began = time.monotonic()
            if silent:
                leader.pause()
            else:
                leader.kill()
            write(cluster, f"INSERT INTO t VALUES({number * 2 + 1})")
            took.append((time.monotonic() - began) * 1000)
            if silent:
                leader.kill()
            cluster.start(leader)
            mark(cluster, f"try {number}")
            wait_for_mark(leader, f"try {number}")
    return {"median ms": statistics.median(took), "longest ms": max(took), "tries": len(took)}


def catchup(bench: Bench, build: Build, keeps_log: bool = False) -> Figures:
    """Seconds until a follower that missed so many MiB of log has them all."""
    # With the log kept the follower gets entries; else a library may send a snapshot instead.
    with bench.hosts(build, PATIENT, *["snapshot=1000000,1000000"] * keeps_log, count=3, metrics=True) as cluster:
        leader, away = cluster.leader(), cluster.followers()[0]
        mark(cluster, "first")
        wait_for_mark(away, "first")
        away.kill()
        # Each row of 16 KiB makes 20 KiB of log; 20 of them at once, since a C cluster commits but 175 times a second.
        bench.load(leader.address, "connections=1 warmup=0 keys=400 value=16384 statements=20", commits=max(bench.options.lag * 1024 // 400, 1))
        mark(cluster, "behind")
        began = time.monotonic()
        cluster.start(away)
        wait_for_mark(away, "behind")
        took, peaks = time.monotonic() - began, memory_mib(cluster)
        return {"seconds": took, "leader peak MiB": peaks[leader], "follower peak MiB": peaks[away]}


def install(bench: Bench, build: Build) -> Figures:
    """Seconds until a new node has a large database and votes, and what a writer notices meanwhile."""

    def metrics(number: int) -> dict[str, float]:
        return {} if build.parts[(number - 1) % len(build.parts)].is_c else cluster.metrics(number)

    options, keys = bench.options, bench.options.size * 256
    given = [f"snapshot={options.snapshots},{options.snapshots}"] if options.snapshots else []
    with bench.hosts(build, PATIENT, *given, count=2, joined=1, metrics=True) as cluster:
        (leader, new), small, over = cluster, f"keys={keys} value=100 connections=1", cluster.folder / "over"
        bench.load(leader.address, "value=4000 fill=1 connections=1 reads=100 seconds=0.1 warmup=0", keys=keys)
        # Writes until the log has lost its beginning, so that nothing but a snapshot brings another node up to date.
        until("a log without its beginning", lambda: bench.load(leader.address, small, warmup=0, commits=500) and is_cut(leader.directory), 600)
        if options.pause:
            input("ready: press Enter when the machine is quiet ")
        alone = bench.load(leader.address, small, warmup=0.5, seconds=2)
        before, sent_before = metrics(1), sent_bytes()
        with bench.loading(leader.address, small, warmup=0, until=over) as (_, during):
            cluster.start(new)
            began = time.monotonic()
            cluster.assign(new, "voter")
            took, sent = time.monotonic() - began, sent_bytes() - sent_before
            over.touch()
        after, other = metrics(1), metrics(2)
        figures = {"seconds": took, "p99 ms alone": alone["commits"]["p99_ms"], "p99 ms meanwhile": during["commits"]["p99_ms"],
                   "max ms meanwhile": during["commits"]["max_ms"], "commits/s meanwhile": during["commits"]["per_second"],
                   "MiB over loopback": sent / (1 << 20), "database MiB": database_mib(cluster), "peak MiB sender": memory_mib(cluster)[leader],
                   "peak MiB receiver": memory_mib(cluster)[new]}
    for name, outcome in [("snapshots sent", "sent"), ("snapshots made meanwhile", "taken")]:
        if (key := f'dqlite_snapshots_total{{outcome="{outcome}"}}') in after:
            figures[name] = after[key] - before[key]
    if after:
        figures["longest turn ms sender"] = longest_ms(before, after, "dqlite_loop_turn_seconds")
        figures["longest sync ms sender"] = longest_ms(before, after, "dqlite_sync_seconds", 'use="log"')
    if other:
        figures["longest turn ms receiver"] = longest_ms({}, other, "dqlite_loop_turn_seconds")
    return figures


def memory(bench: Bench, build: Build) -> Figures:
    """What the two living nodes had in memory at most, on a database of 50 MB, through many small commits."""
    with bench.hosts(build, PATIENT, count=3, metrics=True) as cluster:
        leader = cluster.leader()
        bench.load(leader.address, "keys=12500 value=4000 fill=1 connections=1 reads=100 seconds=0.1 warmup=0")
        filled = memory_mib(cluster, "VmRSS").values()
        cluster.followers()[0].kill()
        end = f"seconds={bench.options.memory_seconds}" if build.parts[0].is_c else f"commits={bench.options.commits}"
        figures = bench.load(cluster.leader().address, f"keys=12500 value=100 connections=64 warmup=0 {end}", timeout=3600)
        database, now, peaks = database_mib(cluster), cluster.leader(), memory_mib(cluster)
        return {"commits": figures["commits_ever"], "database MiB": database, "filled MiB": max(filled), "leader peak MiB": peaks[now],
                "follower peak MiB": peaks[cluster.followers()[0]], "led throughout": int(now == leader),
                "beyond database MiB": max(peaks.values()) - database}


def memory_mib(cluster: Cluster, field: str = "VmHWM") -> dict[Node, float]:
    return {node: probes.status_mib(node.pid, field) for node in cluster.running()}


def write(cluster: Cluster, sql: str, database: str = "t") -> None:
    """A statement of a client that looks for the leader until somebody acknowledges."""
    end = time.monotonic() + 60
    while time.monotonic() < end:
        if leader := next(filter(cluster.leads, cluster), None):
            with suppress(Failure), closing(Client(leader.address, 5)) as client:
                client.call("open", filename=database)
                return client.execute(sql)
        time.sleep(0.005)
    raise Failure(f"{sql}: not acknowledged within 60 s")


def mark(cluster: Cluster, content: str) -> None:
    """A row in a small database of its own, which is the last that a follower gets."""
    write(cluster, "CREATE TABLE IF NOT EXISTS mark(content)", "mark")
    write(cluster, f"INSERT INTO mark VALUES('{content}')", "mark")


def wait_for_mark(node: Node, content: str) -> None:
    until(f"the mark {content!r} on node {node.id}", lambda: content.encode() in probes.dump(node, "mark"), 300)


def database_mib(cluster: Cluster) -> float:
    return int(str(cluster.query("SELECT page_count * page_size FROM pragma_page_count, pragma_page_size", "load")[0][0])) / (1 << 20)


def is_cut(directory: Path) -> bool:
    """Whether the log in a node's directory lacks its first entries."""
    names = os.listdir(directory)
    firsts = [int(name.split("-")[0]) for name in names if re.fullmatch(r"\d{16}-\d{16}", name)]
    return bool(firsts) and min(firsts) > 1 and any(name.startswith("snapshot-") and name.endswith(".meta") for name in names)


def longest_ms(before: dict[str, float], after: dict[str, float], histogram: str, label: str = "") -> float:
    """Within how many milliseconds all were that a histogram has counted in between, to a power of two."""
    buckets = [name for name in after if name.startswith(histogram + "_bucket") and label in name]
    counts = sorted((float(re.findall('le="([^"]*)"', name)[0]), after[name] - before.get(name, 0)) for name in buckets)
    return next(end for end, count in counts if count == counts[-1][1]) * 1000


def sent_bytes() -> int:
    """Bytes that all connections over loopback have carried."""
    return machine.proc_number(os.getpid(), "net/dev", "lo")


def run_loads(bench: Bench, loads: list[Load]) -> None:
    options, labels, syncs = bench.options, list(bench.sides), machine.raw_syncs()
    table = Table("load", "round trip ms", "library", "per second", "ratio", "p50 ms", "p90 ms", "p99 ms", "max ms", "fairness", "% refused",
                  "concurrent commits/s", "processor us, all nodes", "peak MiB", texts=3)
    short = Table(f"load, per second: {'/'.join(labels)}", *(it for rtt in options.rtt for it in (f"{rtt:g} ms", "ratio")), live=False)
    # The README's plot has the loads that commit, at the longest round trip.
    plotted = []
    for load in loads:
        cells = []
        for rtt in options.rtt:
            runs = medians(bench, load, rtt)
            for label, found in runs.items():
                own, commits = found[load.counted], found["commits"]
                table.row(f"{load.name} ({load.counted})", f"{rtt:g}", label, f"{own['per_second']:,.0f}",
                          None if label == labels[-1] else ratio(found["rates"], runs[labels[-1]]["rates"]),
                          *(f"{own[f'p{it}_ms']:.2f}" for it in (50, 90, 99)), f"{own['max_ms']:.1f}",
                          f"{found['fairness']:.2f}" if commits["count"] else None, f"{own['refused_percent']:.1f}",
                          f"{commits['per_second']:,.0f}" if load.counted == "reads" and commits["count"] else None,
                          f"{found['processor_us']:.0f}", f"{found['peak_mib']:.0f}")
            *rates, relative = report.comparison(runs, load.counted)
            cells += ["/".join(rates), relative]
            if load.counted == "commits" and rtt == max(options.rtt):
                plotted.append((load.name, {label: found["commits"]["per_second"] for label, found in runs.items()}))
        short.row(load.name, *cells)
    text = f"The disk alone syncs {syncs:,.0f} writes per second.\n{options.runs} runs of {options.seconds:g} s each.\n\n{short}"
    print(f"\n{text}")
    if options.write:
        pages.write_section("three nodes", f"{machine.description()}. {text}\n")
        pages.write_data("three-nodes", str(table))
        pages.write_plot("benchmarks", [(f"Commits per second on three nodes, {max(options.rtt):g} ms apart", plotted)], labels)


def run(bench: Bench) -> None:
    options, loads = bench.options, [load for load in LOADS if bench.wants(load.name)]
    if "kubernetes" in options.only:
        return kubernetes_load.run(bench)
    if options.paired:
        return report.print_pairs(list(bench.sides), ((f"{load.name}, at {rtt:g} ms", medians(bench, load, rtt)) for load in loads for rtt in options.rtt))
    if loads:
        run_loads(bench, loads)
    events = {f"failover at {FAILOVER_RTT} ms": partial(failover, bench),
              f"failover from a silent leader at {FAILOVER_RTT} ms": partial(failover, bench, silent=True),
              f"catchup of {options.lag} MiB of log": partial(catchup, bench, keeps_log=True),
              f"catchup after {options.lag} MiB, default settings": partial(catchup, bench),
              f"install of {options.size} MiB": partial(install, bench), "memory, one follower dead": partial(memory, bench)}
    table = Table("event", "library", "figures", texts=3)
    for name in filter(bench.wants, events):
        bench.prepare()
        for label, [figures] in bench.turns(name, bench.sides, events[name], 1).items():
            table.row(name, label, ", ".join(f"{what} {value:,.2f}".removesuffix(".00") for what, value in figures.items()))
    if options.write and table:
        pages.write_data("events", str(table))
