"""What local reads cost a web application: its writer's rate and pauses, a worker's memory, and reads beyond the worker's cache.

The machines and the installation are those of `web`. It needs root.
"""

from __future__ import annotations

import os
from collections.abc import Callable
from contextlib import ExitStack
from functools import partial
from statistics import median

from driver import Bench, Build, Parser, Table
from web.deployment import Deployment, Load

from .web import C_LACKS, installation


def arguments(parser: Parser) -> None:
    parser.shared(runs=5, seconds=1, c_lacks=C_LACKS)
    parser.rtt("2")


def writer_rate(seconds: float, deployment: Deployment) -> float:
    readers: list[object] = ["in_workers", "paced_page", 1, seconds]
    [(times, _)] = deployment.ask(["in_workers", "order", 1, seconds], readers, readers)[0]
    return len(times) / sum(times)


def follower_rate(request: str, seconds: float, deployment: Deployment) -> float:
    return deployment.measure(Load(request, (0, 1, 0)), seconds).rate


def peak_mib(deployment: Deployment) -> float:
    deployment.measure(Load("scan_on_eight", (0, 1, 0)), 0)
    return deployment.ask(["worker_peak_mib"], ["worker_peak_mib"])[1]


def longest_writes(deployment: Deployment, is_clean: bool) -> str:
    [(times, _)] = deployment.ask(["in_workers", "order", 1, 8], ["in_workers", "paced_page", 1, 8], ["read_and_end", 2, is_clean])[0]
    return ", ".join(f"{it * 1000:.0f}" for it in sorted(times, reverse=True)[:3])


def measure(bench: Bench, rtt: float) -> None:
    def start(stack: ExitStack, kind: str, build: Build) -> Deployment:
        deployment = Deployment(stack, kind, installation(bench, build), rtt)
        deployment.start_application()
        return deployment

    def row(title: str, figure: Callable[[Deployment], float], runs: int | None = None) -> None:
        table.row(title, *(f"{median(it):,.0f}" for it in bench.turns(title, deployments, figure, runs).values()))

    kinds, seconds = {"defaults": "ours", '`reads="local"`': "local"}, bench.options.seconds
    sides = {label + build.suffix: (kind, build) for build in bench.builds for label, kind in kinds.items()} | {"plain file": ("file", bench.builds[0])}
    table = Table(f"round trip {rtt:g} ms", *sides)
    with ExitStack() as stack:
        deployments = {label: start(stack, *side) for label, side in sides.items()}
        row("a lone writer beside reading followers, transactions per second", partial(writer_rate, seconds))
        for deployment in deployments.values():
            deployment.measure(Load("fill_large", (1, 0, 0)), 0)
        row("a worker that scans 120 MB on eight connections, peak MiB", peak_mib, 1)
        row("10 random reads of 120 MB at a follower, per second", partial(follower_rate, "large_page", seconds))
        row("scans of 120 MB at a follower, per second", partial(follower_rate, "scan_large", seconds))
    for is_clean in False, True:
        cells = []
        for kind, build in sides.values():
            # The file system's work for the deleted deployments would count as pauses of the first build.
            os.sync()
            with ExitStack() as stack:
                cells.append(longest_writes(start(stack, kind, build), is_clean) if kind == "local" else None)
        table.row(f"the longest writes when a lease holder {'stops' if is_clean else 'falls silent'}, ms", *cells)


def run(bench: Bench) -> None:
    for rtt in bench.options.rtt:
        measure(bench, rtt)
