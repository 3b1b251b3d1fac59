"""What the operator knows about each node, and what a node says about its cluster."""

from __future__ import annotations

from contextlib import closing
from dataclasses import dataclass

from harness import Client, Cluster, Failure, Node, NodeProgram, retry
from harness.waiting import Unavailable

VOTER = 0


@dataclass(frozen=True)
class View:
    """What one node says about its cluster."""

    leader: str
    members: frozenset[str]
    voters: frozenset[str]


@dataclass(eq=False)
class Machine:
    """`generation` counts the restores and recoveries before its cluster. `started`: the operator expects it to run."""

    cluster: Cluster
    node: Node
    release: NodeProgram
    generation: int
    started: bool = False
    removed: bool = False

    def __str__(self) -> str:
        return f"{self.node.directory.name} ({self.address})"

    @property
    def address(self) -> str:
        return self.node.address

    def launch(self, *options: str) -> None:
        self.cluster.start(self.node, *options, host=self.release, wait=False)
        self.started = True

    def start(self, *options: str) -> None:
        """Launches the node, and waits until it answers."""
        self.launch(*options)
        retry(f"an answer of {self}", self._answer)

    def stop(self) -> None:
        if self.started:
            self.node.stop()
        self.started = False

    def kill(self) -> None:
        self.node.kill()
        self.started = False

    def view(self) -> View:
        with closing(Client(self.address)) as client:
            leader, servers = client.call("leader")["address"], client.call("cluster", format=1)["servers"]
        voters = (server["address"] for server in servers if server["role"] == VOTER)
        return View(leader, frozenset(server["address"] for server in servers), frozenset(voters))

    def _answer(self) -> View:
        self.node.require_running()
        try:
            return self.view()
        except Failure as error:
            raise Unavailable(str(error)) from None
