"""The Kubernetes loads of benches/cluster: runs the Go program in kubernetes/, and measures what each write costs a follower."""

from __future__ import annotations

import json
import os
import re
import statistics
import subprocess
from pathlib import Path

import clusters
import paired

HERE = Path(__file__).resolve().parent

# The snapshot threshold is that of k8s-dqlite.
NODE_OPTIONS = ["busy=10000", "snapshot=512,1024"]
LOADS = {
    "kubernetes: 24 writers of 1.5 KB": ["-writers=24"],
    "kubernetes: 1 writer of 1.5 KB": ["-writers=1"],
    "kubernetes: 1 writer of 6 KB on 80 MB": ["-writers=1", "-value=6000", "-names=6500"],
}
RATE = "writes/s"
LATENCIES = ["write ms", "get ms", "list ms", "poll ms"]

Figures = dict[str, float]


def build() -> Path:
    """The driver is pure Go, so one program serves all libraries."""
    program = HERE.parent / "target/bench/kubernetes"
    command = ["go", "build", "-tags", "nosqlite3", "-o", str(program), "."]
    subprocess.run(command, cwd=HERE / "kubernetes", env={**os.environ, "CGO_ENABLED": "0"}, check=True)
    return program


def received_bytes(address: str) -> int:
    """Bytes that the open connections to a listening address have received."""
    sockets = subprocess.run(["ss", "-tinH", "src", address], stdout=subprocess.PIPE, text=True, check=True).stdout
    return sum(int(count) for count in re.findall(r"bytes_received:(\d+)", sockets))


def disk_bytes(pid: int) -> int:
    """Bytes that a process has caused to be written to storage."""
    return int(dict(line.split(": ") for line in Path(f"/proc/{pid}/io").read_text().splitlines())["write_bytes"])


def measure(program: Path, cluster: clusters.Cluster, options: list[str], seconds: float) -> Figures:
    """One run on a fresh cluster."""
    follower = (cluster.leader() + 1) % len(cluster.addresses)
    command = [str(program), "-servers=" + ",".join(cluster.addresses), *options]

    def costs() -> Figures:
        host = cluster.hosts[follower]
        assert host is not None
        return {"KB to a follower": received_bytes(cluster.addresses[follower]) / 1000, "KB to its disk": disk_bytes(host.pid) / 1000,
                "processor ms, all nodes": cluster.processor() * 1000}

    subprocess.run([*command, "-fill"], check=True, timeout=600)
    # The warm-up also lets the snapshots of the filling end.
    subprocess.run([*command, "-seconds=1"], stdout=subprocess.DEVNULL, check=True, timeout=600)
    before = costs()
    run = json.loads(subprocess.run([*command, f"-seconds={seconds}"], stdout=subprocess.PIPE, check=True, timeout=seconds + 600).stdout)
    each = {name: (total - before[name]) / run["writes"] for name, total in costs().items()}
    return {RATE: run["writes"] / run["seconds"], **each, **{name: run[name] for name in LATENCIES}}


def table(results: dict[str, list[list[Figures]]], labels: list[str]) -> str:
    """`results`: for each load, the runs of each library. The last library is the base of the ratios."""
    names = list(next(iter(results.values()))[0][0])
    lines = [f"Medians; costs are per write. Ratios of {RATE} have their 95 % confidence interval.", "",
             f"| load | library | ratio | {' | '.join(names)} |", "|---|---|" + "---:|" * (1 + len(names))]
    for load, by_library in results.items():
        for label, runs in zip(labels, by_library):
            ratio = "-" if runs is by_library[-1] else paired.ratio([run[RATE] for run in runs], [run[RATE] for run in by_library[-1]])
            medians = (statistics.median(run[name] for run in runs) for name in names)
            lines.append(f"| {load} | {label} | {ratio} | {' | '.join(f'{value:,.{0 if value >= 20 else 2}f}' for value in medians)} |")
    return "\n".join(lines)
