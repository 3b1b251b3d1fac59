"""One node under twenty loads over TCP.

Each run starts a fresh node (tools/host.c) and loads it with benches/load. All builds run on sid's libc and SQLite, bookworm and
trixie on their own. --dir /dev/shm shows what is left without a disk.

One thread drives all connections over loopback, by default with a prepared single-row REPLACE on a random key. A statement that is
refused with SQLITE_BUSY is retried at once; its latency counts from the first attempt.
"""

from __future__ import annotations

import os
import re
import shutil
import sys
from functools import partial
from typing import NamedTuple

from driver import OUT, PATIENT, Bench, Build, Figures, Parser, Table, machine, pages, ratio, report
from harness import ROOT, Process, probes


class Load(NamedTuple):
    name: str
    node_options: list[str]
    words: str
    counted: str
    spinners: int = 0


# What Go programs have: SQLite without mutexes, behind one lock. The C library knows no such variable.
LOCKED = "LIBDQLITE_SQLITE_THREADS=lock"
# Kubernetes' way with a database: some clients list 500 objects again and again while one writes.
LISTS = "connections=4 reads=100 list=500 keys=1000 fill=1 writers=1"
# The same with a tenth of a second for each list.
SLOW_LISTS = LISTS.replace("keys=1000", "keys=100000")
# Scans with few rows in the result, which C runs at full speed.
SCANS = LISTS.replace("list=500 keys=1000", "list=5 keys=2000")
LOADS = [
    Load("1 writer", [], "connections=1", "commits"),
    Load("4 writers", [PATIENT], "connections=4", "commits"),
    Load("16 writers", [PATIENT], "connections=16", "commits"),
    Load("64 writers", [PATIENT], "connections=64", "commits"),
    Load("16 writers, default settings", [], "connections=16", "commits"),
    Load("16 writers, 10 rows each time", [PATIENT], "connections=16 statements=10", "commits"),
    Load("16 writers, values of 16 KiB", [PATIENT], "connections=16 value=16384 keys=1000", "commits"),
    Load("16 clients, 90 % reads", [PATIENT], "connections=16 reads=90", "reads"),
    Load("1 reader", [], "connections=1 reads=100", "reads"),
    Load("16 readers", [], "connections=16 reads=100", "reads"),
    Load("1 reader, 1 writer", [PATIENT], "connections=1 reads=100 writers=1", "reads"),
    Load("16 readers, 1 writer", [PATIENT], "connections=16 reads=100 writers=1", "reads"),
    Load("1 writer, 4 scanning clients", [PATIENT], LISTS, "commits"),
    Load("1 writer, 4 scanning clients, single-thread SQLite", [PATIENT, LOCKED], LISTS, "commits"),
    Load("1 writer, 4 slowly scanning clients", [PATIENT], SLOW_LISTS, "commits"),
    Load("1 writer, 4 slowly scanning clients, single-thread SQLite", [PATIENT, LOCKED], SLOW_LISTS, "commits"),
    Load("4 clients with short scans, 1 writer", [PATIENT], SCANS, "reads"),
    Load("1 writer, cores busy", [], "connections=1", "commits", os.cpu_count() or 1),
    Load("1 writer during a long SELECT", [PATIENT], "connections=1 select=1000000000", "commits"),
    Load("16 writers during a long SELECT", [PATIENT], "connections=16 select=1000000000", "commits"),
]
# The manual's table; its plot and data file have all.
IN_MANUAL = ("1 writer", "16 writers", "1 reader", "16 readers", "1 writer, 4 scanning clients", "4 clients with short scans, 1 writer",
             "1 writer during a long SELECT", "16 writers during a long SELECT")
TRACED = ("1 writer", "16 writers")


def arguments(parser: Parser) -> None:
    parser.shared(runs=3, seconds=3, builds="dist sid" if (ROOT / "dist/libdqlite.so.0").exists() else "sid", runtime="sid", data=OUT)
    parser.only()
    parser.flag("--write", "update the tables, plots and data files in docs/")
    parser.flag("--paired", "for builds that differ little: only the mean ratio of each load; take 20 runs or more")


def count_syncs(trace: str) -> int:
    """Durable writes in a strace log: syncs, and asynchronous writes to synchronous files minus those that the kernel turned away."""
    return len(re.findall(r"(?:fdatasync|fsync|io_submit)\(", trace)) - len(re.findall(r"res=-11\b", trace))


def once(bench: Bench, load: Load, build: Build, is_traced: bool = False) -> Figures:
    trace = bench.work / "strace.log"
    wrapper = ["strace", "-f", "--seccomp-bpf", "-o", str(trace), "-e", "trace=fdatasync,fsync,io_submit,io_getevents"] if is_traced else []
    variables = dict(option.split("=") for option in load.node_options if option == LOCKED)
    with bench.hosts(build, *(option for option in load.node_options if option != LOCKED), environment=variables, wrapper=wrapper) as cluster:
        node = cluster[1]
        for _ in range(load.spinners):
            cluster.enter_context(Process([sys.executable, "-c", "while True: pass"], os.environ, cluster.folder / "spinners.log"))
        figures = bench.load(node.address, load.words, pid=node.pid, seconds=1 if is_traced else bench.options.seconds, warmup=0.5, label=load.name)
        figures["peak_mib"] = probes.status_mib(node.pid, "VmHWM")
        # The C library does not stop before the statement ends, or aborts for a client that it still serves.
        if "select=" not in load.words and "list=" not in load.words:
            node.end_input()
    if is_traced:
        figures["syncs_per_commit"] = round(count_syncs(trace.read_text(errors="replace")) / max(figures["commits_ever"], 1), 3)
    return figures


def medians(bench: Bench, load: Load) -> dict[str, Figures]:
    bench.prepare()
    return {label: report.median_run(runs, load.counted) for label, runs in bench.turns(load.name, bench.sides, partial(once, bench, load)).items()}


def cells(run: Figures, counted: str) -> list[str]:
    own, other, writes = run[counted], run["reads" if counted == "commits" else "commits"], run["commits"]["count"]
    refusals = sum(run["refusals"].values())
    return [
        f"{other['per_second']:,.0f}" if other["count"] else "-", *(f"{own[f'p{it}_ms']:.2f}" for it in (50, 90, 99)), f"{own['max_ms']:.1f}",
        f"{run['fairness']:.2f}" if writes else "-", f"{refusals / run['seconds']:,.0f}/s" if refusals else "0",
        f"{run['bytes_per_commit']:,}" if writes and run["bytes_per_commit"] is not None else "-",
        str(run.get("syncs_per_commit", "-")), f"{run['peak_mib']:.0f}",
    ]


def short_table(results: list[tuple[Load, dict[str, Figures]]], labels: list[str]) -> Table:
    table = Table("load, per second", *labels, "ratio", live=False)
    for load, runs in results:
        table.row(load.name, *report.comparison(runs, load.counted))
    return table


def run(bench: Bench) -> None:
    options, labels, loads = bench.options, list(bench.sides), [load for load in LOADS if bench.wants(load.name)]
    if options.paired or not loads:
        return report.print_pairs(labels, ((load.name, medians(bench, load)) for load in loads))
    table = Table("load", "library", "per second", "ratio", "other load", "p50 ms", "p90 ms", "p99 ms", "max ms", "fairness", "refused",
                  "bytes/commit", "syncs/commit", "peak MiB", texts=2)
    before, results = machine.raw_syncs(), []
    for load in loads:
        results.append((load, runs := medians(bench, load)))
        if load.name in TRACED and shutil.which("strace"):
            for label, [traced] in bench.turns(load.name, bench.sides, partial(once, bench, load, is_traced=True), 1).items():
                runs[label]["syncs_per_commit"] = traced["syncs_per_commit"]
        for label, found in runs.items():
            relative = None if label == labels[-1] else ratio(found["rates"], runs[labels[-1]]["rates"])
            table.row(f"{load.name} ({load.counted})", label, f"{found[load.counted]['per_second']:,.0f}", relative, *cells(found, load.counted))
    text = (f"The disk alone syncs {before:,.0f} writes per second before the run, {machine.raw_syncs():,.0f} after it.\n"
            f"{options.runs} runs of {options.seconds:g} s each.\n\n")
    print(f"\n{text}{short_table(results, labels)}")
    if options.write:
        pages.write_section("one node", f"{machine.description()}. {text}{short_table([it for it in results if it[0].name in IN_MANUAL], labels)}\n")
        pages.write_data("one-node", str(table))
        rates = [(load, {label: found[load.counted]["per_second"] for label, found in runs.items()}) for load, runs in results]
        charts = [(f"{counted} per second", [(load.name, it) for load, it in rates if load.counted == counted]) for counted in ("commits", "reads")]
        pages.write_plot("one-node", charts, labels)
