"""Nodes as processes, and the library that they run on."""

from __future__ import annotations

import os
import re
from collections.abc import Mapping, Sequence
from contextlib import closing
from pathlib import Path
from typing import Any

from .client import Client
from .process import Process
from .tools import ROOT, library
from .waiting import until

# What `tools/host.c` and `dqlite-node` print once they accept connections.
READY = re.compile(r"^READY | serves at ", re.MULTILINE)


class Node(Process):
    """A process that accepts clients at `address`."""

    def __init__(
        self, command: Sequence[str | Path], environment: Mapping[str, str], directory: Path, address: str, cwd: Path | None = None, wait: bool = True
    ) -> None:
        """With `wait`, waits until the node is ready. Its output goes to a file named after `directory`, with the suffix `.log`."""
        super().__init__(command, environment, directory.with_name(directory.name + ".log"), cwd)
        self.address = address
        self._clients: list[Client] = []
        try:
            if wait:
                until(f"the start of {directory}", self._is_ready)
        except BaseException:
            self.kill()
            raise

    def kill(self) -> None:
        super().kill()
        for client in self._clients:
            client.close()

    def connect(self) -> Client:
        """A connection that lasts as long as the node."""
        self._clients.append(Client(self.address))
        return self._clients[-1]

    def open(self, database: str) -> Client:
        """A connection that has opened this database."""
        client = self.connect()
        client.call("open", filename=database)
        return client

    def call(self, request: str, **fields: object) -> dict[str, Any]:
        """Sends one request on a connection of its own."""
        with closing(Client(self.address)) as client:
            return client.call(request, **fields)

    def wait_for_leader(self) -> None:
        until(f"a leader at {self.address}", lambda: bool(self.call("leader")["address"]))

    def _is_ready(self) -> bool:
        self.require_running()
        return READY.search(self.output()) is not None


class Library:
    """A libdqlite: a prefix, a folder such as `dist/dev`, or the name of a Debian release for its C library."""

    def __init__(self, name: str, build: Path, runtime: str | None = None) -> None:
        """Compiles `tools/host.c` against the library, in a new folder below `build`. `runtime`: the Debian release of libc and SQLite."""
        self._library = library.Library(name, runtime)
        folder = build / f"host-{os.urandom(4).hex()}"
        folder.mkdir()
        self._host = self._library.compile(str(ROOT / "tools/host.c"), str(folder / "host"), str(folder))

    def start(
        self,
        directory: Path,
        address: str,
        *options: str,
        node_id: int = 1,
        bind: str | None = None,
        environment: Mapping[str, str] | None = None,
        wrapper: Sequence[str] = (),
    ) -> Node:
        """Starts a node through the C API, with options of `tools/host.c`. It listens at `bind`, or else at `address`.

        `wrapper` is a command that executes the node in its own process, such as `prlimit`.
        """
        directory.mkdir(exist_ok=True)
        bind = bind or address
        command = self._library.command([self._host, str(node_id), address, str(directory), f"bind={bind}", *options])
        return Node([*wrapper, *command], self._library.environment(**(environment or {})), directory, bind)
