"""The program `dqlite-node`: its commands and its nodes."""

from __future__ import annotations

import json
import subprocess
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any

from .lan import SUBNET
from .node import Node
from .waiting import TIMEOUT, Failure, Unavailable, retry


class NodeProgram:
    """A `dqlite-node`. `command` ends with its path, after any wrapper such as an emulator; `environment` leads it to its library."""

    def __init__(self, command: Sequence[str | Path], environment: Mapping[str, str], cwd: Path | None = None) -> None:
        self.command, self.environment, self._cwd = [str(word) for word in command], dict(environment), cwd

    def run(self, *words: str | Path) -> subprocess.CompletedProcess[str]:
        """Runs a command, which may fail."""
        command = [*self.command, *words]
        return subprocess.run(
            command, cwd=self._cwd, env=self.environment, stdin=subprocess.DEVNULL, capture_output=True, text=True, timeout=2 * TIMEOUT, check=False
        )

    def require(self, *words: str | Path) -> str:
        """The standard output of a command that must succeed."""
        done = self.run(*words)
        if done.returncode:
            raise Failure(f"dqlite-node {' '.join(map(str, words))}: exit status {done.returncode}: {(done.stdout + done.stderr).strip()}")
        return done.stdout

    def attempt(self, *words: str | Path) -> str:
        """As `require`, for a command that `until` may repeat."""
        try:
            return self.require(*words)
        except Failure as error:
            raise Unavailable(str(error)) from None

    def refuse(self, reason: str, *words: str | Path) -> None:
        """Runs a command that must exit with 1 and print `reason`."""
        status, output = self.outcome(*words)
        if status != 1 or reason not in output:
            raise Failure(f"dqlite-node {' '.join(map(str, words))}: {reason!r} expected, found exit status {status}: {output}")

    def outcome(self, *words: str | Path) -> tuple[int, str]:
        """The exit status and all output of a command."""
        done = self.run(*words)
        return done.returncode, done.stdout + done.stderr

    def sql(self, servers: str, text: str, database: str = "app") -> list[str]:
        """The lines of the result as CSV, without the header."""
        return self.require("sql", "--servers", servers, "--timeout", "1m", "--format", "csv", database, text).splitlines()[1:]

    def status(self, addresses: Sequence[str], *options: str) -> dict[str, Any]:
        """What `status --json` prints, and its exit status as `code`."""
        done = self.run("status", "--json", "--servers", ",".join(addresses), *options)
        if not done.stdout:
            raise Unavailable(f"status: {done.stderr.strip()}")
        return {**json.loads(done.stdout), "code": done.returncode}

    def wait_until_healthy(self, addresses: Sequence[str], *options: str) -> None:
        """Waits until the cluster is healthy with a voter for each address, up to the default of three."""

        def attempt() -> None:
            status = self.status(addresses, *options)
            if status["state"] != "healthy" or sum(member["role"] == "voter" for member in status["members"]) != min(len(addresses), 3):
                raise Unavailable(json.dumps(status))

        retry("a healthy cluster", attempt)

    def serve(
        self,
        directory: Path,
        address: str,
        *options: str,
        environment: Mapping[str, str] | None = None,
        wrapper: Sequence[str] = (),
        log_name: Path | None = None,
        wait: bool = True,
    ) -> Node:
        """Starts `dqlite-node --data DIRECTORY OPTIONS`. `address` is where the options or the directory make it listen.

        `wrapper` executes the node in its own process, as `prlimit` does. The log is named after `log_name`, or else the directory.
        """
        command = [*wrapper, *self.command, "--data", str(directory), *options]
        return Node(command, {**self.environment, **(environment or {})}, log_name or directory, address, cwd=self._cwd, wait=wait)

    def launch(self, node: Node, address: str, options: Sequence[str], environment: Mapping[str, str], wrapper: Sequence[str]) -> None:
        place = ["--data", str(node.directory), "--address", address]
        if node.address != address:
            place += ["--bind", node.address]
        if address.startswith(SUBNET) and "--cert" not in options:
            place.append("--insecure")
        node.launch([*wrapper, *self.command, *place, *options], {**self.environment, **environment}, self._cwd)

    def is_ready(self, node: Node) -> bool:
        return node.says_ready()

    def options_to_join(self, members: Sequence[str]) -> list[str]:
        return ["--join", ",".join(members)] if members else ["--new-cluster"]

    def within(self, *wrapper: str) -> NodeProgram:
        """The same program, executed by a wrapper."""
        return NodeProgram([*wrapper, *self.command], self.environment, self._cwd)
