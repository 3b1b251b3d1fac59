"""Machines that run `dqlite-node`, and its commands."""

from __future__ import annotations

import os
import signal
import subprocess
from contextlib import closing
from dataclasses import dataclass
from pathlib import Path

from harness import Client, Failure, free_address, until
from harness.waiting import TIMEOUT, Unavailable
from offline import Fault

VOTER = 0


@dataclass(frozen=True)
class Release:
    """A `dqlite-node`, the folder of its library, and the options of every node that it runs."""

    program: Path
    library: Path
    options: tuple[str, ...] = ()

    def environment(self) -> dict[str, str]:
        return {**os.environ, "LD_LIBRARY_PATH": str(self.library)}

    def run(self, *arguments: str | Path) -> subprocess.CompletedProcess[str]:
        command = [self.program, *arguments]
        return subprocess.run(command, env=self.environment(), stdin=subprocess.DEVNULL, capture_output=True, text=True, timeout=2 * TIMEOUT)

    def require(self, *arguments: str | Path) -> str:
        """The output of a command that must succeed."""
        done = self.run(*arguments)
        if done.returncode:
            raise Failure(f"dqlite-node {' '.join(map(str, arguments))}: exit status {done.returncode}: {done.stderr.strip()}")
        return done.stdout

    def is_interrupted(self, fault: Fault | None, trace: Path, *arguments: str | Path) -> bool:
        """Runs a command with a fault, if there is one. Returns whether it was interrupted."""
        if fault:
            return fault.run([self.program, *arguments], self.environment(), trace) is not None
        self.require(*arguments)
        return False

    def attempt(self, *arguments: str | Path) -> str:
        """The same for a command that `until` may repeat."""
        try:
            return self.require(*arguments)
        except Failure as error:
            raise Unavailable(str(error)) from None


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
        self._log = directory.with_suffix(".log")
        self._process: subprocess.Popen[bytes] | None = None

    def __str__(self) -> str:
        return f"{self.directory.name} ({self.address})"

    @property
    def started(self) -> bool:
        """Whether the operator expects it to run."""
        return self._process is not None

    def exit_status(self) -> int | None:
        """Set if the node has exited by itself."""
        return self._process.poll() if self._process else None

    def last_words(self) -> str:
        return self._log.read_text(errors="replace")[-600:].strip()

    def launch(self, *options: str) -> None:
        command = [self.release.program, "--data", self.directory, "--address", self.address, *self.release.options, *options]
        with self._log.open("ab") as log:
            self._process = subprocess.Popen(command, env=self.release.environment(), stdin=subprocess.DEVNULL, stdout=log, stderr=log)

    def start(self, *options: str) -> None:
        """Launches the node, and waits until it answers."""
        self.launch(*options)
        until(f"an answer of {self}", self._answers)

    def stop(self) -> None:
        if (status := self._end(signal.SIGTERM)) != 0:
            raise Failure(f"{self} exited with {status} after SIGTERM: {self.last_words()}")

    def kill(self) -> None:
        self._end(signal.SIGKILL)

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

    def _end(self, how: signal.Signals) -> int:
        if self._process is None:
            return 0
        self._process.send_signal(how)
        status = self._process.wait(TIMEOUT)
        self._process = None
        return status
