"""A crowd of readers on one node: its answers a second, and what it costs the host and the other clients.

Each reader repeats a query that sorts 4 MB. Beside them one client reads a row, one writes a row, and one runs a query of a few
milliseconds whose text is new each time; each of these pauses for 20 ms. A request that is unanswered at the end counts towards
the longest time, but not as an answer. Without another build, the C library of sid is the other side.

A second table has a mix of reports and point statements. 24 clients each repeat a report of their own, and 40 clients read one row
ten times a second. One more client runs the text of those reads on the whole table, with pauses of a second. A last one reads a row
by a literal key.
"""

from __future__ import annotations

import statistics
from functools import partial

from driver import Bench, Build, Figures, Parser, Table, machine, pages, ratio
from harness.crowd import NUMBERS, SORT, TABLE, Group, press

RATE, THREADS, MEMORY, WRITE = "answers/s", "threads", "resident MiB", "longest write, ms"
PAUSE = 0.02
# The aims for the largest crowd: shares of C's figures, and limits on two processors.
AIMED_CLIENTS = 512
RATE_SHARE_MIN, MEMORY_SHARE_MAX = 1.5, 0.2
THREADS_MAX, WRITE_MS_MAX = 32, 50
POINT, LITERAL = "longest point read, ms", "longest with a literal key, ms"
POINT_MS_MAX = 500
REPORT_ROWS = 300_000
REPORT = "SELECT sum(length(replace(replace(v, 'A', 'bb'), 'B', 'cc'))) AS {} FROM r WHERE id BETWEEN ? AND ?"


def arguments(parser: Parser) -> None:
    parser.shared(runs=3, seconds=15, runtime="sid")
    parser.add_argument("--clients", type=numbers, default="1,8,32,128,512", metavar="N,N", help="the sizes of the crowd (default: %(default)s)")
    parser.add_argument("--rtt", type=float, metavar="MS", help="three nodes with this round trip between them, in place of one")
    parser.flag("--write", "update docs/data/crowd.csv, docs/crowd.svg and the table in the manual")


def numbers(text: str) -> list[int]:
    return [int(word) for word in text.split(",")]


def longest_ms(group: Group) -> float:
    return max(group.times + group.waits, default=0) * 1000


def measure(bench: Bench, clients: int, build: Build) -> Figures:
    with bench.hosts(build, count=1 if bench.options.rtt is None else 3, rtt=bench.options.rtt) as cluster:
        node = cluster.leader()
        node.open("app").execute(f"CREATE TABLE w(a); {TABLE}")
        crowd = Group([node.open("app") for _ in range(clients)], lambda _: SORT)
        row = Group([node.open("app")], lambda _: "SELECT i FROM t WHERE rowid = 7", pause=PAUSE)
        write = Group([node.open("app")], lambda _: "INSERT INTO w VALUES(1)", "exec_sql", PAUSE)
        new = Group([node.open("app")], lambda number: f"SELECT sum(i) FROM t WHERE i > -{number}", pause=PAUSE)
        peaks = press(node.pid, [crowd, row, write, new], bench.options.seconds)
    return {
        RATE: len(crowd.times) / bench.options.seconds,
        "their median, ms": statistics.median(crowd.times or crowd.waits) * 1000,
        THREADS: peaks.threads,
        MEMORY: peaks.resident_mib,
        WRITE: longest_ms(write),
        "longest read of a row, ms": longest_ms(row),
        "longest new query, ms": longest_ms(new),
        "failures": sum(sum(group.failures.values()) for group in (crowd, row, write, new)),
    }


def measure_mix(bench: Bench, build: Build) -> Figures:
    with bench.hosts(build, count=1 if bench.options.rtt is None else 3, rtt=bench.options.rtt) as cluster:
        node = cluster.leader()
        fill = f"INSERT INTO r {NUMBERS.format(REPORT_ROWS)} SELECT i, hex(randomblob(20)) FROM n"
        node.open("app").execute(f"CREATE TABLE r(id INTEGER PRIMARY KEY, v); {fill}")
        reports = [Group([node.open("app")], partial(report, f"report{it}"), parameters=(1, REPORT_ROWS)) for it in range(24)]
        points = Group([node.open("app") for _ in range(40)], partial(report, "usual"), pause=0.1, parameters=(7, 7))
        slow = Group([node.open("app")], partial(report, "usual"), pause=1, parameters=(1, REPORT_ROWS))
        literal = Group([node.open("app")], lambda number: f"SELECT v FROM r WHERE id = {number}", pause=PAUSE)
        peaks = press(node.pid, [*reports, points, slow, literal], bench.options.seconds)
    return {
        "reports/s": sum(len(group.times) for group in reports) / bench.options.seconds,
        THREADS: peaks.threads,
        POINT: longest_ms(points),
        LITERAL: longest_ms(literal),
        "failures": sum(sum(group.failures.values()) for group in (*reports, points, slow, literal)),
    }


def report(name: str, _number: int) -> str:
    return REPORT.format(name)


def run_mix(bench: Bench, sides: dict[str, Build], ours: Build) -> Table:
    runs = bench.turns("reports and point statements", sides, partial(measure_mix, bench))
    table = Table("library", *runs[ours.label][0])
    for label, its in runs.items():
        table.row(label, *((max if name in (POINT, LITERAL) else statistics.median)([it[name] for it in its]) for name in its[0]))
    is_met = all(max(it[POINT], it[LITERAL]) <= POINT_MS_MAX and not it["failures"] for it in runs[ours.label])
    bench.target(ours, f"no point statement beside reports fails, or takes over {POINT_MS_MAX} ms", is_met)
    return table


def check_aims(bench: Bench, ours: Figures, c: Figures) -> None:
    for what, is_met in (
        (f"{RATE_SHARE_MIN} times C's answers", ours[RATE] >= RATE_SHARE_MIN * c[RATE]),
        (f"at most {MEMORY_SHARE_MAX} of C's memory", ours[MEMORY] <= MEMORY_SHARE_MAX * c[MEMORY]),
        (f"at most {THREADS_MAX} threads", ours[THREADS] <= THREADS_MAX),
        (f"no write over {WRITE_MS_MAX} ms", ours[WRITE] <= WRITE_MS_MAX),
    ):
        bench.target(bench.builds[0], f"{what} with {AIMED_CLIENTS} clients", is_met)


def run(bench: Bench) -> None:
    options, (builds, c) = bench.options, bench.beside_c()
    sides, ours, rates = {build.label: build for build in (*builds, c)}, builds[0].label, []
    if options.write and options.rtt is not None:
        bench.refuse("--write is for one node: expected no --rtt")
    machine.allow_open_files()
    table = summary = None
    for clients in options.clients:
        runs = bench.turns(f"{clients} clients", sides, partial(measure, bench, clients))
        # The worst write of all runs counts, and otherwise the median.
        found = {label: {name: (max if name == WRITE else statistics.median)([it[name] for it in its]) for name in its[0]} for label, its in runs.items()}
        shares = {label: ratio([it[RATE] for it in its], [it[RATE] or 1 / options.seconds for it in runs[c.label]]) for label, its in runs.items()}
        table = table or Table("clients", "library", *found[ours], "answers / C's", texts=2)
        for label, figures in found.items():
            table.row(clients, label, *figures.values(), shares[label])
        summary = summary or Table("clients", "answers / C's", *(f"{name} (C)" for name in (THREADS, MEMORY, WRITE)), live=False)
        summary.row(clients, shares[ours], *(f"{found[ours][name]:,.0f} ({found[c.label][name]:,.0f})" for name in (THREADS, MEMORY, WRITE)))
        rates.append((f"{clients} client{'s' * (clients > 1)}", {label: found[label][RATE] for label in (ours, c.label)}))
        bench.target(builds[0], f"no request fails with {clients} clients", not any(it["failures"] for it in runs[ours]))
        if clients == AIMED_CLIENTS:
            check_aims(bench, found[ours], found[c.label])
    mix = run_mix(bench, sides, builds[0])
    if options.write:
        pages.write_data("crowd", str(table))
        pages.write_plot("crowd", [("answers per second", rates)], [ours, c.label])
        pages.write_section("crowd", f"{machine.description()}. {options.runs} turns of {options.seconds:g} s.\n\n{summary}\n\n{mix}\n")
