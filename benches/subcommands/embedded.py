"""Programs that embed a node, in turns with the crate hiqlite and with a plain SQLite file.

A run of all loads takes six minutes after the build. It needs user namespaces, and 2 GB of disk space in --dir.
Here a BUILD is a folder with the programs of benches/embedded. For an earlier release, name target/embedded/release of a checkout in
which this benchmark has run. --only takes such as '16 writers.*4 ms', 'traffic' or 'memory'. A turn follows a warm-up of a third of it.

- All three have the same SQLite and the same compiler settings: optimised and incremental, without link-time optimisation.
  All sync every commit. hiqlite has `LogSync::Immediate` for that; by default it syncs every 200 ms. Other settings are the defaults.
- The table has 100,000 rows, or 11 MB. A reader selects a random row by its key, and a writer updates one in autocommit mode.
  Every result is checked. Connections are opened in an earlier turn.
- A client is a thread with its own connection. In hiqlite it is a task, and all share a pool of four reading connections, so none is new.
- Reads are linearizable, which is hiqlite's `query_consistent`. The stale reader has `stale=1000`, and in hiqlite a local query of any age.
- At 4 ms, a relay adds that round trip between the processes. The plain file has no network and no roles.
- Round trips are the time that a relay with 50 ms adds to a scan, divided by 50 ms. Bytes are all IP traffic of the follower meanwhile,
  heartbeats included. The process is already connected to its leader.
- Memory is the peak resident size of the largest process in a single run, which fills the table and then scans, reads and writes with
  16 clients. It includes a node's copy of the data, but not the system's cache of the files of hiqlite and plain SQLite.
"""

from __future__ import annotations

import os
import subprocess
import sys
from collections.abc import Iterator
from functools import partial
from pathlib import Path
from statistics import median
from typing import NamedTuple

from driver import Bench, Parser, Table, pages, ratio
from embedded.contenders import FILE, FOLLOWER, HIQLITE, LEADER, OURS, Contender, Load, Sample, running
from harness import ROOT

CONTENDERS = [OURS, HIQLITE, FILE]
ROWS_BY_MB = {11: 100_000, 110: 1_000_000}
RTTS = (0, 4)
# Round trips are counted by their delay, which must be long beside the variation of a scan's own time.
COUNTING_RTT = 50

NEW_SCAN = Load("a new connection's scan", "new-scan", 1, FOLLOWER)
LOADS = [
    Load("1 reader", "read", 1, LEADER),
    Load("2 readers", "read", 2, LEADER),
    Load("1 reader", "read", 1, FOLLOWER),
    Load("16 readers", "read", 16, FOLLOWER),
    Load("1 stale reader", "stale-read", 1, FOLLOWER),
    NEW_SCAN,
    Load("1 writer", "write", 1, LEADER),
    Load("16 writers", "write", 16, LEADER),
    Load("16 provisional writers", "provisional-write", 16, LEADER),
    Load("1 writer", "write", 1, FOLLOWER),
    Load("16 writers", "write", 16, FOLLOWER),
    Load("16 provisional writers", "provisional-write", 16, FOLLOWER),
]
RATE, PROCESSOR, PEAK = "per second", "processor µs per operation", "peak MiB"


class Row(NamedTuple):
    load: str
    figure: str
    # The value of each round, by contender.
    values: dict[str, list[float]]


def arguments(parser: Parser) -> None:
    parser.shared(runs=5, seconds=0.35, builds=str(ROOT / "target/embedded/release"), c_lacks="SQLite connections to a node in its process")
    parser.only(is_regexp=True)
    parser.add_argument("--contenders", nargs="+", choices=CONTENDERS, default=CONTENDERS)
    parser.add_argument("--programs", type=Path, metavar="FOLDER", help="the first build, which cargo builds otherwise")
    parser.flag("--write", "update docs/data/embedded.csv and docs/embedded.svg")


def in_turns(bench: Bench, contenders: dict[str, Contender], load: Load) -> dict[str, list[Sample]]:
    measure = partial(Contender.measure, load=load, seconds=bench.options.seconds)
    # A first turn opens the connections.
    for contender in contenders.values():
        measure(contender)
    return bench.turns(f"{load.title} at {load.place}", contenders, measure)


def rates(bench: Bench, folders: dict[str, Path], rtt: int) -> Iterator[Row]:
    loads = {title: load for load in LOADS if bench.wants(title := f"{load.title} at {load.place}, {rtt} ms")}
    if not loads:
        return
    with running(folders, rtt, ROWS_BY_MB[11]) as contenders:
        for title, load in loads.items():
            print(title, file=sys.stderr)
            samples = in_turns(bench, contenders, load).items()
            yield Row(title, RATE, {name: [it.rate for it in found] for name, found in samples})
            yield Row(title, PROCESSOR, {name: [it.processor_microseconds for it in found] for name, found in samples})


def traffic(bench: Bench, folders: dict[str, Path]) -> Iterator[Row]:
    title, clusters = f"traffic of {NEW_SCAN.title} at {NEW_SCAN.place}", {name: folder for name, folder in folders.items() if name != FILE}
    if not bench.wants(title):
        return
    print(title, file=sys.stderr)
    with running(clusters, 0, ROWS_BY_MB[11]) as contenders:
        near = in_turns(bench, contenders, NEW_SCAN)
    with running(clusters, COUNTING_RTT, ROWS_BY_MB[11]) as contenders:
        far = in_turns(bench, contenders, NEW_SCAN)
    trips = {name: [(1 / slow.rate - 1 / fast.rate) * 1000 / COUNTING_RTT for slow, fast in zip(far[name], near[name])] for name in clusters}
    yield Row(title, "round trips", trips)
    yield Row(title, "bytes", {name: [it.network_bytes for it in far[name]] for name in clusters})


def memory_of(contender: Contender, seconds: float) -> tuple[float, float]:
    """The highest peak of a process since its start, and the most that 16 scanning connections have added to one."""
    peak, added = max(host.mib("VmHWM") for host in contender.hosts), 0.0
    for place in (LEADER, FOLLOWER):
        host = contender.at(place)
        host.reset_peak()
        before = host.mib("VmRSS")
        contender.measure(Load("16 scans", "scan", 16, place), seconds)
        peak, added = max(peak, host.mib("VmHWM")), max(added, host.mib("VmHWM") - before)
    for load in LOADS:
        if load.clients == 16:
            contender.measure(load, seconds)
    return max(peak, *(host.mib("VmHWM") for host in contender.hosts)), added


def memory(bench: Bench, folders: dict[str, Path], mb: int) -> Iterator[Row]:
    title = f"memory with 16 connections to {mb} MB"
    if not bench.wants(title):
        return
    print(title, file=sys.stderr)
    with running(folders, 0, ROWS_BY_MB[mb]) as contenders:
        found = bench.turns(title, contenders, partial(memory_of, seconds=2 * bench.options.seconds), 1)
    yield Row(title, PEAK, {name: [peak] for name, [(peak, _)] in found.items()})
    yield Row(title, "MiB added by scans", {name: [added] for name, [(_, added)] in found.items()})


def table(rows: list[Row], names: list[str], bases: list[str]) -> Table:
    """With the ratios of this library to `bases`."""
    made = Table("load", "figure", *names, *(f"ratio to {name}" for name in bases), texts=2, live=False)
    for load, figure, values in rows:
        medians = [median(values[name]) if name in values else None for name in names]
        ratios = [ratio(values.get(OURS, []), values.get(name, []), digits=3) if figure in (RATE, PROCESSOR) else None for name in bases]
        made.row(load, figure, *(None if it is None else f"{it:,.{1 if it < 100 else 0}f}" for it in medians), *ratios)
    return made


def write(rows: list[Row]) -> None:
    def chart(title: str, figure: str) -> pages.Chart:
        return title, [(row.load, {name: median(it) for name, it in row.values.items()}) for row in rows if row.figure == figure]

    pages.write_data("embedded", str(table(rows, CONTENDERS, CONTENDERS[1:])))
    charts = [chart("Operations per second (longer is better)", RATE), chart("Peak MiB of a process (shorter is better)", PEAK)]
    (pages.DOCS / "embedded.svg").write_text(pages.columns(charts, CONTENDERS))


def run(bench: Bench) -> None:
    options, (first, *others) = bench.options, bench.builds
    if options.write and (options.only or options.contenders != CONTENDERS or others):
        bench.refuse("--write needs all loads and contenders, and one build")
    if not options.programs and not options.builds:
        subprocess.run(["cargo", "build", "--release", "--target-dir", ROOT / "target/embedded"], cwd=ROOT / "benches/embedded", check=True)
    programs = Path(options.programs or first.name).resolve()
    earlier = {OURS + build.suffix: Path(build.name).resolve() for build in others}
    folders = {**dict.fromkeys(options.contenders, programs), **earlier}
    for folder in folders.values():
        if not (folder / "rusqlite-host").exists():
            bench.refuse(f"{folder} has no rusqlite-host")
    if os.geteuid() != 0:
        bench.close()
        os.execvp("unshare", ["unshare", "--map-root-user", "--net", sys.executable, *sys.argv, f"--programs={programs}"])
    parts = [*(rates(bench, folders, rtt) for rtt in RTTS), traffic(bench, folders), *(memory(bench, folders, mb) for mb in ROWS_BY_MB)]
    if rows := [row for part in parts for row in part]:
        print(table(rows, [*CONTENDERS, *earlier], [*CONTENDERS[1:], *earlier]))
    if options.write:
        write(rows)
