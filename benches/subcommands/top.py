"""What the statistics of `dqlite-node top` cost: the rate of prepared point reads, relative to a node without them, and to other builds.

The difference is far smaller than the machine's variation. So nodes run side by side and take many short turns, and the node and its
clients share one processor. Each set of fresh nodes counts as one pair. It takes about three minutes.
"""

from __future__ import annotations

import os
import statistics
from contextlib import ExitStack
from functools import partial

from driver import Bench, Parser, Table, ratio

TURNS = 10


def arguments(parser: Parser) -> None:
    parser.shared(runs=30, seconds=0.1)


def rates_of_new_nodes(bench: Bench, clients: int) -> dict[str, float]:
    sides = {label: bench.hosts(build) for label, build in bench.sides.items()}
    first = bench.builds[0]
    sides = {first.label: sides[first.label], "no statistics": bench.hosts(first, environment={"LIBDQLITE_STATEMENT_STATISTICS": "0"}), **sides}
    load, addresses = partial(bench.load, connections=clients, reads=100, seconds=bench.options.seconds, warmup=0.02), {}
    with ExitStack() as running:
        for label, hosts in sides.items():
            addresses[label] = running.enter_context(hosts)[1].address
            load(addresses[label], "fill=1")
        found = bench.turns(f"{clients} clients", addresses, lambda address: load(address)["reads"]["per_second"], TURNS)
    return {label: statistics.geometric_mean(rates) for label, rates in found.items()}


def run(bench: Bench) -> None:
    if bench.builds[0].is_c:
        bench.refuse("the C library has no statement statistics: it can only be a further build")
    bench.prepare()
    os.sched_setaffinity(0, {max(os.sched_getaffinity(0))})
    table = Table("clients", "reads/s", *(f"relative to {label}" for label in ["no statistics", *list(bench.sides)[1:]]))
    for clients in (1, 16):
        ours, *others = zip(*(rates_of_new_nodes(bench, clients).values() for _ in range(bench.options.runs)))
        table.row(clients, statistics.median(ours), *(ratio(ours, base, digits=3) for base in others))
