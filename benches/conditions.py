"""The conditions of `benches/run adverse`, and how each is imposed on a cluster."""

from __future__ import annotations

import signal
import subprocess
import tempfile
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, ExitStack, contextmanager, nullcontext
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from random import Random
from threading import Event

from harness import Cluster, Missing, Node, require, slow_syncs

PEERS_HOST = "127.0.0.2"
CGROUPS = Path("/sys/fs/cgroup")


class IsolatedCluster(Cluster):
    """For a network namespace of its own. Only the nodes use PEERS_HOST, so a packet filter can tell them from clients."""

    def _new_address(self, number: int) -> str:
        return f"0.0.0.0:{9000 + number}"

    def _address(self, node: Node) -> str:
        return f"{PEERS_HOST}:{9000 + self.number(node)}"


def sync_flag(node_directory: Path) -> Path:
    return node_directory.with_suffix(".slow")


@contextmanager
def slow_disks(nodes: list[Node]) -> Iterator[None]:
    with ExitStack() as stack:
        for node in nodes:
            stack.enter_context(slow_syncs.slowed(sync_flag(node.directory)))
        yield


@contextmanager
def paused(nodes: list[Node]) -> Iterator[None]:
    with ExitStack() as stack:
        for node in nodes:
            # `Node.pause` would wait in vain for a node that has been killed.
            node.send_signal(signal.SIGSTOP)
            stack.callback(node.resume)
        yield


@contextmanager
def quota(micros: int, period_micros: int, nodes: list[Node]) -> Iterator[None]:
    """Each node gets a cgroup, of version 1 or 2."""
    if (CGROUPS / "cpu/cpu.cfs_quota_us").exists():
        parent, limits = CGROUPS / "cpu", {"cpu.cfs_period_us": str(period_micros), "cpu.cfs_quota_us": str(micros)}
    else:
        parent, limits = CGROUPS, {"cpu.max": f"{micros} {period_micros}"}

    def remove(group: Path) -> None:
        for pid in (group / "cgroup.procs").read_text().split():
            (parent / "cgroup.procs").write_text(pid)
        group.rmdir()

    with ExitStack() as stack:
        try:
            for node in nodes:
                group = Path(tempfile.mkdtemp(prefix="dqlite-bench-", dir=parent))
                stack.callback(remove, group)
                for name, value in {**limits, "cgroup.procs": str(node.pid)}.items():
                    (group / name).write_text(value)
        except OSError as error:
            raise Missing(f"cannot set a processor quota: {error}") from None
        yield


@contextmanager
def packet_loss(percent: int, _: list[Node]) -> Iterator[None]:
    require("nft")
    chain = f"type filter hook input priority 0; ip saddr != {PEERS_HOST} ip daddr != {PEERS_HOST} accept; numgen random mod 100 < {percent} drop;"
    subprocess.run(["nft", f"table ip loss {{ chain input {{ {chain} }}; }}"], check=True)
    try:
        yield
    finally:
        subprocess.run(["nft", "delete table ip loss"], check=True)


@dataclass(frozen=True)
class Condition:
    name: str
    fault: Callable[[list[Node]], AbstractContextManager[object]]
    # For `slow_disks`: the seconds that a slow sync takes, and one in how many is slow.
    syncs: tuple[float, int] = (0, 1)
    # For a fault that comes and goes: the seconds that it lasts, and the mean of those in between.
    episodes: tuple[float, float] | None = None
    # Whether each node has its own episodes.
    is_independent: bool = False

    def groups(self, cluster: Cluster) -> list[list[Node]]:
        """The nodes that have the fault together."""
        return [[node] for node in cluster] if self.is_independent else [list(cluster)]

    def impose(self, nodes: list[Node], chance: Random, over: Event) -> None:
        """Returns once the measurement is over, and the fault with it."""
        seconds, gap = self.episodes or (None, 0)
        while not over.wait(gap * chance.uniform(0.5, 1.5)):
            with self.fault(nodes):
                over.wait(seconds)


CONDITIONS = [
    Condition("no fault", nullcontext),
    *(Condition(f"syncs of {seconds:g} s", slow_disks, syncs=(seconds, 1)) for seconds in (0.5, 1.5, 5)),
    Condition("1 sync in 100 stalls for 12 s", slow_disks, syncs=(12, 100)),
    Condition("all disks stall for 12 s", slow_disks, syncs=(12, 1), episodes=(12, 20)),
    Condition("each node pauses for 5 s", paused, episodes=(5, 20), is_independent=True),
    Condition("all nodes pause for 8 s", paused, episodes=(8, 20)),
    Condition("quota of 0.2% of a core", partial(quota, 1000, 500_000)),
    *(Condition(f"{percent}% packet loss", partial(packet_loss, percent)) for percent in (10, 30)),
]
