"""Ordinary loads through go-dqlite, on this library and on the C library in turns. Prints ours / C: below 1 is better.

Both run on the libc and SQLite of Debian sid, in a network namespace. The nodes have go-dqlite's default threading mode, and then
multi-thread mode, as in LXD, Incus and k8s-dqlite. A run of all loads takes four minutes for each mode on an idle machine, and
needs Go, 3 GB of memory and 3 GB of disk space in --dir. Each run has new nodes, and the names of loads are "group: load".
"""

from __future__ import annotations

import json
import os
import statistics
import subprocess
import sys
import tempfile
from collections import defaultdict

from driver import Bench, Parser, Table, machine, pages, ratio
from harness import ROOT

SOURCES = ROOT / "benches/ordinary"
# In the order of `usage` in loads/side.go.
FIGURES = ["time", "processor", "memory", "disk", "threads"]
# The threading modes, each with the name of its data file and of its section in the manual.
MODES = {"default": "ordinary", "multi-thread": "ordinary-multi-thread"}
# The manual lists the loads from this ratio on.
LOSS = 1.1

# The figures of each round, by side.
Rounds = dict[str, list[list[float]]]


def arguments(parser: Parser) -> None:
    parser.shared(runs=1, seconds=None)
    parser.only(is_regexp=True)
    parser.add_argument("--mode", choices=MODES, help="only this threading mode, for both libraries (default: one after the other)")
    parser.number("--rounds", 3, "pairs in a run, for loads that can be repeated")
    parser.flag("--plain", "also measure in-process SQLite")
    parser.add_argument("--variant", action="append", default=[], metavar="A=1,B=2", help="also measure this library with these variables")
    parser.add_argument("--profile", default="", metavar="FOLDER", help="record each side's first node with perf")
    parser.flag("--write", "update docs/reference/benchmarks.md, docs/data/ordinary*.csv and docs/ordinary.svg, for the modes that ran")


def measure(bench: Bench, mode: str, data: str) -> dict[str, Rounds]:
    options, ((first, *others), c) = bench.options, bench.beside_c()
    program, slow_disk, libdir, peer = bench.work / "loads", bench.work / "slow-disk.so", first.library.libdir, c.library.runtime
    # The clients may use in-process SQLite from several threads. The nodes follow THREADING_MODE.
    env = {**os.environ, "CGO_CFLAGS": f"-O2 -I{ROOT / 'include'}", "CGO_LDFLAGS": f"-L{libdir}", "LIBRARY": libdir, "PEER": peer,
           "SLOW_DISK": str(slow_disk), "TMPDIR": data, "GO_DQLITE_MULTITHREAD": "1", "THREADING_MODE": mode}
    subprocess.run(["go", "build", "-buildvcs=false", "-tags", "libsqlite3", "-o", program], cwd=SOURCES / "loads", env=env, check=True)
    subprocess.run(["cc", "-O2", "-shared", "-fPIC", "-o", slow_disk, SOURCES / "slow-disk.c"], check=True)
    machine.allow_open_files(8192)
    # Another build is the variant in which the runtime finds that library.
    labels = {f"OVERRIDE={build.library.libdir}": build.label for build in others}
    command = ["unshare", "-rn", "sh", "-c", 'ip link set lo up && exec "$@"', "sh", f"{peer}/run", str(program), f"-only={options.only}",
               f"-rounds={options.rounds}", f"-plain={options.plain}", f"-variants={';'.join([*options.variant, *labels])}", f"-profile={options.profile}"]
    loads: dict[str, Rounds] = defaultdict(lambda: defaultdict(list))
    for number in range(options.runs):
        print(f"{mode} mode, run {number + 1} of {options.runs}", file=sys.stderr)
        for sample in map(json.loads, subprocess.check_output([*command, f"-reversed={number % 2}"], env=env, timeout=3600).splitlines()):
            side = labels.get(sample["side"], sample["side"])
            loads[sample["load"]][side].append(sample["usage"])
            bench.log(sample["load"], side, {**dict(zip(FIGURES, sample["usage"])), "mode": mode})
    return loads


def values(rounds: Rounds, side: str, figure: str = "time") -> list[float]:
    return [usage[FIGURES.index(figure)] for usage in rounds[side]]


def publish(bench: Bench, mode: str, loads: dict[str, Rounds]) -> None:
    print(f"\nIn {mode} mode:")
    others = sorted({side for rounds in loads.values() for side in rounds} - {"ours", "C"})
    table = Table("load", "pairs", *FIGURES, *(f"time with {side}" for side in others))
    for name, rounds in loads.items():
        # Times are paired. The other figures come in bursts, so their sums are compared.
        times = [ratio(values(rounds, side), values(rounds, "C")) for side in ("ours", *others)]
        sums = [(sum(values(rounds, "ours", figure)), sum(values(rounds, "C", figure))) for figure in FIGURES[1:]]
        table.row(name, len(rounds["C"]), times[0], *(f"{ours / c:.2f}" if c else "-" for ours, c in sums), *times[1:])
    mean = statistics.geometric_mean
    ratios = {name: mean(values(rounds, "ours")) / mean(values(rounds, "C")) for name, rounds in loads.items()}
    print(f"\nGeometric mean of {len(ratios)} times: {mean(ratios.values()):.3f}")
    if bench.options.write:
        pages.write_data(MODES[mode], str(table))
        pages.write_section(MODES[mode], summary(MODES[mode], loads, ratios))
        if mode == "default":
            (pages.DOCS / "ordinary.svg").write_text(pages.ratio_bars("Time relative to the C library", ratios))


def summary(file: str, loads: dict[str, Rounds], ratios: dict[str, float]) -> str:
    losses = Table("load", "time, relative to C", live=False)
    for name in sorted(ratios, key=lambda it: -ratios[it]):
        if ratios[name] >= LOSS:
            losses.row(pages.row_title(name), ratio(values(loads[name], "ours"), values(loads[name], "C")))
    mean = f"**The geometric mean is {statistics.geometric_mean(ratios.values()):.2f} of C's time.** [{file}.csv](../data/{file}.csv) has all loads."
    return f"{mean}\nThese take at least {LOSS} times as long as on C:\n\n{losses}\n" if losses else f"{mean}\nNone takes {LOSS} times as long as on C.\n"


def run(bench: Bench) -> None:
    if bench.options.write and bench.options.only:
        bench.refuse("--write needs all loads")
    for mode in [bench.options.mode] if bench.options.mode else MODES:
        with tempfile.TemporaryDirectory() as data:
            if loads := measure(bench, mode, data):
                publish(bench, mode, loads)
