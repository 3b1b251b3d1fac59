"""Machines that run `dqlite-node`, and its commands."""

from __future__ import annotations

import os
from contextlib import closing
from dataclasses import dataclass
from pathlib import Path

from harness import Client, Failure, Node, NodeProgram, free_address, until
from harness.waiting import Unavailable
from offline import Fault

VOTER = 0


class Release(NodeProgram):
    """A `dqlite-node`, the folder of its library, and the options of every node that it runs."""

    def __init__(self, program: Path, library: Path, options: tuple[str, ...] = ()) -> None:
        super().__init__([program], {**os.environ, "LD_LIBRARY_PATH": str(library)})
        self.library, self.options = library, options

    def is_interrupted(self, fault: Fault | None, trace: Path, *arguments: str | Path) -> bool:
        """Runs a command with a fault, if there is one. Returns whether it was interrupted."""
        if fault:
            return fault.run([*self.command, *arguments], self.environment, trace) is not None
        self.require(*arguments)
        return False


@dataclass(frozen=True)
class View:
    """What one node says about its cluster."""

    leader: str
    members: frozenset[str]
    voters: frozenset[str]


class Machine:
    """A data directory and an address. `generation` counts the restores and recoveries before its cluster."""

    def __init__(self, directory: Path, release: Release, generation: int, address: str | None = None) -> None:
        self.directory, self.release, self.generation = directory, release, generation
        self.address = address or free_address()
        self.removed = False
        self._node: Node | None = None

    def __str__(self) -> str:
        return f"{self.directory.name} ({self.address})"

    @property
    def started(self) -> bool:
        """Whether the operator expects it to run."""
        return self._node is not None

    def exit_status(self) -> int | None:
        """Set if the node has exited by itself."""
        return self._node.exit_status() if self._node else None

    def last_words(self) -> str:
        return self.directory.with_name(self.directory.name + ".log").read_text(errors="replace")[-600:].strip()

    def launch(self, *options: str) -> None:
        self._node = self.release.serve(self.directory, self.address, "--address", self.address, *self.release.options, *options, wait=False)

    def start(self, *options: str) -> None:
        """Launches the node, and waits until it answers."""
        self.launch(*options)
        until(f"an answer of {self}", self._answers)

    def stop(self) -> None:
        if self._node:
            self._node.stop()
        self.kill()

    def kill(self) -> None:
        if self._node:
            self._node.kill()
        self._node = None

    def view(self) -> View:
        with closing(Client(self.address)) as client:
            leader, servers = client.call("leader")["address"], client.call("cluster", format=1)["servers"]
        voters = (server["address"] for server in servers if server["role"] == VOTER)
        return View(leader, frozenset(server["address"] for server in servers), frozenset(voters))

    def _answers(self) -> bool:
        if self.exit_status() is not None:
            raise Failure(f"{self} exited with {self.exit_status()}: {self.last_words()}")
        try:
            self.view()
        except Failure as error:
            raise Unavailable(str(error)) from None
        return True
