"""Debian's LXD through its API, and three controllers of Juju's shape. Prints times relative to C: below 1 is better.

All builds run on the libc and SQLite of the C library, by default Debian sid's. Each keeps its processes for all turns, and does the same
work in each, after one turn of warm-up. The names of loads begin with "LXD: " or "Juju-like, 2 ms: ". Needs root and Go.
The counts below are for the default --size.

LXD is the unchanged 5.0 of Debian 12, without a cluster, and has 40 profiles of five settings each. One Python client uses the REST
API over the Unix socket, and checks every profile that it reads. A turn has 100 gets, 10 lists or 30 updates. The time includes the
work of LXD and of the client's HTTP library.

The Juju-like load is `benches/controller`, a model of Juju's use. It has neither Juju's code nor its schema.

- Three processes each have a voter of go-dqlite's package `app`, with TLS, a busy timeout of 1 s and the default threading mode.
- Four databases each have a schema of 300 KB, with views, foreign keys, and triggers that fill a change log. Every process polls every
  log, with pauses of 100 ms. Connections stay open.
- Each process has two workers. A transaction has a plain `BEGIN` and three queries about one of its database's 1,200 entities; a write
  adds two updates. After `SQLITE_BUSY` it is repeated, with pauses that grow from 1 to 100 ms.
- In a turn each worker runs 10 writes, or 20 transactions of which a tenth write. The time is that until the last worker ends, divided by the
  transactions of all six. So the leader's workers cannot hide slow ones at the followers.
- At 2 ms, a relay adds that round trip between the processes, for both replication and SQL. At 0 ms there is no relay.
- The run fails unless the tables, and the logs as each process has polled them, count exactly the acknowledged writes.
"""

from __future__ import annotations

import sys
import time
from collections.abc import Iterable, Iterator
from contextlib import AbstractContextManager
from functools import partial
from pathlib import Path
from statistics import median

import juju_load
import lxd_load
from driver import Bench, Build, Figures, Parser, Table, machine, pages, ratio
from driver.options import positive
from host_load import Host

# In the manual, whatever the builds' folders are called.
LABELS = ["this library", "C"]
FIGURES = ["ms", "slowest ms", "processor ms", "retries", "peak MiB"]

# The name of each load, with the figures of each build's turns.
Measurements = Iterator[tuple[str, list[list[Figures]]]]


def arguments(parser: Parser) -> None:
    parser.shared(runs=6, seconds=None, builds="dist sid")
    parser.only()
    parser.rtt("0,2")
    parser.add_argument("--size", type=positive(int), default=10, metavar="N", help="lists, or writes of each worker, in a turn (default: 10)")
    parser.flag("--write", "update docs/reference/benchmarks.md and docs/data/hosts.csv")


def turn(load: str, size: int, host: Host) -> Figures:
    """Times and retries are per operation. Processor time is that of all processes, and memory that of the largest."""
    for pid in host.pids:
        # Resets the peak of memory.
        Path(f"/proc/{pid}/clear_refs").write_text("5")
    before = processor_seconds(host)
    done = host.run(load, size)
    count = len(done.latencies)
    return {
        "ms": 1000 * done.seconds / count,
        "slowest ms": 1000 * max(done.latencies),
        "processor ms": 1000 * (processor_seconds(host) - before) / count,
        "retries": None if done.retries is None else done.retries / count,
        "peak MiB": max(machine.proc_number(pid, "status", "VmHWM") for pid in host.pids) / 1024,
    }


def processor_seconds(host: Host) -> float:
    """By the clocks of clock_getcpuclockid(3), since the ticks in /proc are too coarse for a turn."""
    return sum(time.clock_gettime(~pid << 3 | 2) for pid in host.pids)


def wanted(bench: Bench, group: str, loads: Iterable[str]) -> dict[str, str]:
    return {name: load for load in loads if bench.wants(name := f"{group}: {load}")}


def measure_group(bench: Bench, loads: dict[str, str], starting: AbstractContextManager[dict[str, Host]]) -> Measurements:
    if not loads:
        return
    size = bench.options.size
    with starting as hosts:
        for name, load in loads.items():
            began = time.monotonic()
            # The warm-up.
            for host in hosts.values():
                host.run(load, size)
            found = bench.turns(name, hosts, partial(turn, load, size))
            for host in hosts.values():
                host.verify()
            print(f"{name}: {time.monotonic() - began:.1f} s", file=sys.stderr)
            yield name, list(found.values())


def measure(bench: Bench, builds: list[Build]) -> Measurements:
    # Builds and fetches all libraries before any namespace is entered.
    *_, runtime = (build.library.runtime for build in builds)
    controllers = {rtt: wanted(bench, f"Juju-like, {rtt:g} ms", juju_load.LOADS) for rtt in bench.options.rtt}
    if any(controllers.values()):
        juju_load.prepare(bench.work, builds[0])
    yield from measure_group(bench, wanted(bench, "LXD", lxd_load.LOADS), lxd_load.started(builds, runtime))
    for rtt, loads in controllers.items():
        yield from measure_group(bench, loads, juju_load.started(builds, runtime, bench.work, rtt))


def run(bench: Bench) -> None:
    options = bench.options
    if options.write and (options.only or [build.is_c for build in bench.builds] != [False, True]):
        bench.refuse("--write needs all loads, and two builds: this one and C")
    ours, c = bench.beside_c()
    labels = LABELS if options.write else [build.label for build in (*ours, c)]
    full = Table("load", "library", "time, relative to C", *FIGURES, texts=2, live=False)
    short = Table("load", *(f"{label}, ms" for label in labels), *(f"{label} / C" for label in labels[:-1]), live=False)
    for name, sides in measure(bench, [*ours, c]):
        times = [[it["ms"] for it in turns] for turns in sides]
        ratios = [ratio(side, times[-1]) for side in times[:-1]]
        short.row(pages.row_title(name) if options.write else name, *map(median, times), *ratios)
        for label, turns, relative in zip(labels, sides, [*ratios, "1"]):
            full.row(name, label, relative, *("unknown" if turns[0][key] is None else median(it[key] for it in turns) for key in FIGURES))
    if short:
        print(f"\n{full}\n\n{short}")
    if options.write:
        data = "[hosts.csv](../data/hosts.csv) also has processor time, retries, memory and the longest latency, as medians of the turns."
        pages.write_section("hosts", f"{machine.description()}.\n{options.runs} turns of size {options.size}. {data}\n\n{short}\n")
        pages.write_data("hosts", str(full))
