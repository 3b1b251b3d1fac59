"""Nodes as processes, and the hosts that run them."""

from __future__ import annotations

import os
import re
from collections.abc import Mapping, Sequence
from contextlib import closing
from pathlib import Path
from typing import Any, Protocol

from .client import Client
from .machine import free_address
from .process import Process
from .tools import ROOT, library
from .waiting import TIMEOUT, until

# What `tools/host.c` and `dqlite-node` print once they accept connections.
READY = re.compile(r"^READY | serves at ", re.MULTILINE)


class Node(Process):
    """A process that accepts clients at `address`. A `Cluster` sets its `id`, and can start it again."""

    def __init__(
        self, command: Sequence[str | Path], environment: Mapping[str, str], directory: Path, address: str, cwd: Path | None = None, wait: bool = True
    ) -> None:
        """With `wait`, waits until the node is ready. Its output goes to a file named after `directory`, with the suffix `.log`."""
        self.address, self.directory, self.id = address, directory, 0
        # How long new connections wait for a response.
        self.timeout = TIMEOUT
        self._clients: list[Client] = []
        super().__init__(command, environment, directory.with_name(directory.name + ".log"), cwd)
        try:
            if wait:
                until(f"the start of {directory}", self.says_ready)
        except BaseException:
            self.kill()
            raise

    def kill(self) -> None:
        super().kill()
        for client in self._clients:
            client.close()

    def connect(self) -> Client:
        """A connection that lasts as long as the node."""
        self._clients.append(Client(self.address, self.timeout))
        return self._clients[-1]

    def open(self, database: str) -> Client:
        """A connection that has opened this database."""
        client = self.connect()
        client.call("open", filename=database)
        return client

    def call(self, request: str, **fields: object) -> dict[str, Any]:
        """Sends one request on a connection of its own."""
        with closing(Client(self.address, self.timeout)) as client:
            return client.call(request, **fields)

    def wait_for_leader(self) -> None:
        until(f"a leader at {self.address}", lambda: bool(self.call("leader")["address"]))

    def says_ready(self) -> bool:
        self.require_running()
        return READY.search(self.output()) is not None


class Host(Protocol):
    """A program that runs the nodes of a `Cluster`."""

    def launch(self, node: Node, address: str, options: Sequence[str], environment: Mapping[str, str], wrapper: Sequence[str]) -> None:
        """Starts the node, which its cluster knows by `address`."""

    def is_ready(self, node: Node) -> bool:
        """Whether the node accepts connections."""

    def options_to_join(self, members: Sequence[str]) -> list[str] | None:
        """The options of a first start, which founds the cluster if there are no members. None if a client has to add the node."""


class Library:
    """A libdqlite: a prefix, a folder such as `dist/dev`, or the name of a Debian release for its C library."""

    def __init__(self, name: str, build: Path, runtime: str | None = None, program: Path | None = None) -> None:
        """Compiles `tools/host.c` against the library, in a new folder below `build`. `runtime`: the Debian release of libc and SQLite.

        `program` is a host that is compiled already, such as a static one or one for another architecture.
        """
        self._library = library.Library(name, runtime)
        self.name, self.is_c = name, self._library.is_c
        folder = build / f"host-{os.urandom(4).hex()}"
        folder.mkdir()
        self._host = str(program) if program else self._library.compile(str(ROOT / "tools/host.c"), str(folder / "host"), str(folder))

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

    def launch(self, node: Node, address: str, options: Sequence[str], environment: Mapping[str, str], wrapper: Sequence[str]) -> None:
        node.directory.mkdir(exist_ok=True)
        command = self._library.command([self._host, str(node.id), address, str(node.directory), f"bind={node.address}", *options])
        node.launch([*wrapper, *command], self._library.environment(**environment))

    def is_ready(self, node: Node) -> bool:
        return node.says_ready()

    def options_to_join(self, members: Sequence[str]) -> None:
        return None


class GoApp:
    """Debian's unchanged `dqlite-demo`, which embeds a library through go-dqlite's package `app`."""

    def __init__(self, name: str, suite: str = "sid") -> None:
        """`name` is as for `Library`. The program comes from Debian's release `suite`."""
        self._library = library.Library(name, suite)

    def launch(self, node: Node, address: str, options: Sequence[str], environment: Mapping[str, str], wrapper: Sequence[str]) -> None:
        node.directory.mkdir(exist_ok=True)
        # The program names its directory after its address.
        library.link(str(node.directory), node.directory.with_name(address))
        command = self._library.command(["dqlite-demo", "--api", free_address(), "--db", address, "--dir", str(node.directory.parent), *options])
        node.launch([*wrapper, *command], self._library.environment(**environment))

    def is_ready(self, node: Node) -> bool:
        node.require_running()
        return bool(node.call("leader"))

    def options_to_join(self, members: Sequence[str]) -> list[str]:
        return ["--join", ",".join(members)] if members else []
