"""The Kubernetes loads of benches/cluster: runs the Go program in kubernetes/, and measures what each write costs a follower."""

from __future__ import annotations

import json
import os
import re
import statistics
import subprocess
import sys
from pathlib import Path

import paired

HERE = Path(__file__).resolve().parent
sys.path.insert(0, str(HERE.parent / "tests/system"))
from harness import Cluster, Library, Node, tools, workspace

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


def measure(program: Path, library_names: list[str], parent: str, options: list[str], seconds: float) -> Figures:
    """One run on a fresh cluster below `parent`, with a node on each of these libraries."""
    with workspace(Path(parent).resolve()) as folder:
        libraries = {name: Library(name, folder, runtime="sid") for name in set(library_names)}
        # That release has no busy timeout.
        node_options = [] if "bookworm" in libraries else NODE_OPTIONS
        with Cluster(libraries[library_names[0]], None, *node_options) as cluster:
            nodes = [cluster.add(folder / f"node{at}", host=libraries[name]) for at, name in enumerate(library_names, 1)]
            follower = cluster.on_leader(lambda leader: next(node for node in nodes if node is not leader), nodes)
            return run_load([str(program), "-servers=" + ",".join(node.address for node in nodes), *options], nodes, follower, seconds)


def run_load(command: list[str], nodes: list[Node], follower: Node, seconds: float) -> Figures:
    def costs() -> Figures:
        return {"KB to a follower": received_bytes(follower.address) / 1000, "KB to its disk": disk_bytes(follower.pid) / 1000,
                "processor ms, all nodes": 1000 * sum(tools.nodes.processor_seconds(node.pid) for node in nodes)}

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
