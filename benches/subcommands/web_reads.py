"""A large database on one embedded node, beside a plain file: a worker's reads beyond its cache, and what a memory budget costs.

The installation is that of `web`. The first table has rates relative to the file, the second relative to a node without a budget.
"""

from __future__ import annotations

import sys
import tempfile
from contextlib import ExitStack
from functools import partial
from statistics import median

from driver import Bench, Build, Parser, Table, ratio
from harness import ROOT
from harness.dialogue import Dialogue

from .web import C_LACKS, installation

FILE, FILL_SECONDS = "plain file", 1800
# The place and the method of `web.large.Client`, in the order of measuring. A worker's reads make the node evict pages.
LOADS = {
    "reads in the node's process": "node read",
    "a lone writer's INSERTs": "node insert",
    "a lone writer's random UPDATEs": "node update",
    "a worker's reads": "worker read",
    "a worker's scans": "worker scan",
    "reads in the node's process, after a worker's": "node read",
}


def numbers(text: str) -> list[int]:
    return list(map(int, text.split(",")))


def arguments(parser: Parser) -> None:
    parser.shared(runs=5, seconds=0.5, c_lacks=C_LACKS)
    parser.only(is_regexp=True)
    parser.add_argument("--mb", type=numbers, default="120,1200", metavar="MB,MB", help="the sizes of the database (default: 120,1200)")
    parser.add_argument("--memory", type=numbers, default="256,0", metavar="MIB,MIB", help="the budgets; 0 is none (default: 256,0)")


def ask(load: str, seconds: float, process: Dialogue) -> float:
    process.write_line(load, seconds)
    return float(process.read_line())


def label_of(build: Build, memory: int) -> str:
    return (f"budget {memory} MiB" if memory else "no budget") + build.suffix


def measure(bench: Bench, stack: ExitStack, mb: int) -> None:
    def start(build: Build, memory: object) -> Dialogue:
        folder = stack.enter_context(tempfile.TemporaryDirectory())
        python = ["env", f"PYTHONPATH={installation(bench, build) / 'python'}", sys.executable]
        process = Dialogue(stack, *python, ROOT / "benches/web/large.py", folder, str(mb), str(memory))
        process.read_line(FILL_SECONDS)
        return process

    seconds, first = bench.options.seconds, bench.builds[0]
    sides = {label_of(build, memory): start(build, memory) for build in bench.builds for memory in bench.options.memory}
    sides[FILE] = start(first, "file")
    rates = {}
    for title in filter(bench.wants, LOADS):
        for process in sides.values():
            # Fills the caches.
            ask(LOADS[title].replace("read", "scan"), 0, process)
            ask(LOADS[title], seconds, process)
        rates[title] = bench.turns(f"{mb} MB: {title}", sides, partial(ask, LOADS[title], seconds))
    for base in filter(sides.__contains__, (FILE, label_of(first, 0))):
        others = [label for label in sides if label not in (base, FILE)]
        table = Table(f"{mb} MB", f"{base}, per second", *others)
        for title, found in rates.items():
            table.row(title, median(found[base]), *(ratio(found[label], found[base]) for label in others))
    Table(f"{mb} MB", *sides).row("the worker's peak MiB", *(ask("worker peak", 0, process) for process in sides.values()))


def run(bench: Bench) -> None:
    for mb in bench.options.mb:
        with ExitStack() as stack:
            measure(bench, stack, mb)
