"""A cluster of nodes in any hosts, and what can happen to their directories."""

from __future__ import annotations

import shutil
import subprocess
import tempfile
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import ExitStack, closing, suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Any, TypeVar, Union

from .client import Client, Value
from .disk import Disk
from .machine import free_address
from .membership import ROLES, advance_to_role, request_change
from .network import Network
from .node import Host, Node
from .probes import metrics
from .process import Process
from .relays import Relays
from .servers import NodeProgram
from .waiting import TIMEOUT, Failure, Unavailable, repeat, until

T = TypeVar("T")

# A node, or its number: 1 for the first that the cluster made.
Which = Union[Node, int]


@dataclass
class Setup:
    """What every start of a node uses. With a proxy in front of the node, `proxy` is the address that its cluster knows."""

    host: Host
    options: Sequence[str]
    environment: Mapping[str, str]
    wrapper: Sequence[str]
    proxy: str | None
    disk: Disk | None = None


class Cluster(ExitStack):
    """Nodes on loopback, whose links may go through a `network`. The end of the `with` block kills all that it has started."""

    def __init__(self, host: Host, network: Network | Relays | None = None, *options: str, folder: Path | None = None) -> None:
        """`host` is the default, and `options` are for all nodes. Directories and logs go into `folder`."""
        super().__init__()
        self._host, self._network, self._options, self._folder = host, network, options, folder
        self._setups: dict[Node, Setup] = {}
        # The limit in seconds for a start, a leader and a response. Large databases need more.
        self.patience = TIMEOUT

    def __getitem__(self, which: Which) -> Node:
        return which if isinstance(which, Node) else dict(enumerate(self, 1))[which]

    def __iter__(self) -> Iterator[Node]:
        return iter(list(self._setups))

    def number(self, which: Which) -> int:
        return list(self).index(self[which]) + 1

    def running(self) -> list[Node]:
        return [node for node in self if node.is_running()]

    @property
    def folder(self) -> Path:
        if not self._folder:
            raise Failure("this cluster was made without a folder")
        return self._folder

    # Starting and stopping

    def new(
        self,
        *options: str,
        host: Host | None = None,
        directory: Path | str | None = None,
        address: str | None = None,
        environment: Mapping[str, str] | None = None,
        wrapper: Sequence[str] = (),
    ) -> Node:
        """The next node, not yet started. In a C host its ID is its number. `wrapper` executes it in its own process, as `prlimit` does."""
        number, proxy = len(self._setups) + 1, None
        address = address or self._new_address(number)
        if self._network:
            proxy, address = address, free_address()
            self._network.route(number, proxy, address)
        path = directory if isinstance(directory, Path) else self.folder / (directory or f"node{number}")
        node = self.enter_context(Node((), {}, path, address, wait=False))
        node.id, node.timeout = number, self.patience
        self._setups[node] = Setup(host or self._host, [*self._options, *options], environment or {}, wrapper, proxy)
        return node

    def start(self, which: Which, *options: str, host: Host | None = None, environment: Mapping[str, str] | None = None, wait: bool = True) -> Node:
        """Starts a node, with more options and variables for this once. Another `host` stays, as after an upgrade."""
        node = self[which]
        setup = self._setups[node]
        setup.host = host or setup.host
        variables = {**setup.environment, **(environment or {})}
        setup.host.launch(node, self._address(node), [*setup.options, *options], variables, [*self._wrapper(node), *setup.wrapper])
        if wait:
            self.wait_until_ready(node)
        return node

    def serve(self, directory: Path | str, address: str, *options: str, wait: bool = True, **setup: Any) -> Node:
        """`new` and `start`, for a scenario that gives `--new-cluster` or `--join` itself."""
        return self.start(self.new(directory=directory, address=address, **setup), *options, wait=wait)

    def wait_until_ready(self, which: Which) -> None:
        node = self[which]
        until(f"the start of {node.directory}", lambda: self._setups[node].host.is_ready(node), self.patience)

    def join(self, which: Which, role: str | None = "voter") -> Node:
        """Starts a node as a new member; if no other runs, as the first. Only in a C host does it get `role`: the others choose theirs."""
        node = self[which]
        options = self._setups[node].host.options_to_join([self._address(it) for it in self.running()])
        self.start(node, *(options or ()))
        if options is None:
            self.assign(node, role)
        else:
            node.id = self.on_leader(lambda leader: {it["address"]: it["id"] for it in _members(leader)}.get(self._address(node), False))
        return node

    def add(self, directory: Path | str | None = None, address: str | None = None, **setup: Any) -> Node:
        """`new` and `join`."""
        return self.join(self.new(directory=directory, address=address, **setup))

    def grow(self, count: int, *options: str, role: str | None = "voter", **setup: Any) -> list[Node]:
        """`new` and `join` for several nodes. From three nodes on, waits for three voters."""
        nodes = [self.join(self.new(*options, **setup), role) for _ in range(count)]
        if role == "voter" and len(self.running()) >= 3:
            until("three voters", lambda: list(self.roles().values()).count("voter") >= 3)
        return nodes

    def kill(self, *nodes: Which) -> None:
        for which in nodes:
            self[which].kill()

    def restart(self, which: Which, *options: str) -> None:
        """Stops a node as a service manager does, and starts it again."""
        self[which].stop()
        self.start(which, *options)

    # Clients

    def on_leader(self, work: Callable[[Node], T], among: Sequence[Which] = (), retry: type[Failure] = Unavailable) -> T:
        """Runs `work` once a node leads, or one of those given. Repeats it if it returns False or raises `retry`."""

        def attempt() -> T:
            reason = "no node leads"
            for node in filter(self.leads, [self[it] for it in among] or self):
                try:
                    return work(node)
                except retry as error:
                    reason = str(error)
            raise Unavailable(reason)

        return repeat("work on the leader", attempt, lambda result: result is not False, self.patience)

    def leads(self, which: Which) -> bool:
        """Whether the node runs and takes itself for the leader."""
        node = self[which]
        with suppress(Unavailable):
            return node.is_running() and not node.is_paused() and node.call("leader")["address"] == self._address(node)
        return False

    def leader(self, *among: Which) -> Node:
        return self.on_leader(lambda leader: leader, among)

    def followers(self) -> list[Node]:
        leader = self.leader()
        return [node for node in self.running() if node is not leader]

    def on_node(self, work: Callable[[Node], T], which: Which, among: Sequence[Which] = ()) -> T:
        """Transfers the leadership to this node, and runs `work` there."""
        node = self[which]

        def attempt(leader: Node) -> T:
            if leader is not node:
                request_change(leader, "transfer", id=node.id)
            return work(node)

        return self.on_leader(attempt, among)

    def transfer(self, which: Which, among: Sequence[Which] = ()) -> None:
        self.on_node(self.leads, which, among)

    def assign(self, which: Which, role: str | None, among: Sequence[Which] = ()) -> None:
        """Makes a node a voter, stand-by or spare, or with None just a member."""
        node = self[which]
        self.on_leader(lambda leader: advance_to_role(leader, node.id, self._address(node), role), among)

    def remove(self, which: Which, among: Sequence[Which] = ()) -> None:
        """Removes the member with this node's ID."""
        node_id = self[which].id

        def attempt(leader: Node) -> None:
            if node_id in [member["id"] for member in _members(leader)]:
                request_change(leader, "remove", id=node_id)

        self.on_leader(attempt, among)

    def roles(self, *among: Which) -> dict[int, str]:
        """The roles by the nodes' numbers, according to the leader."""
        roles = {member["address"]: ROLES[member["role"]] for member in self.on_leader(_members, among)}
        return {self.number(node): roles[self._address(node)] for node in self if self._address(node) in roles}

    def execute(self, sql: str, parameters: Sequence[Value] = (), database: str = "app", among: Sequence[Which] = ()) -> None:
        """If the leader changes meanwhile, the statement may run twice."""
        self._on_database(lambda client: client.execute(sql, parameters), database, among)

    def query(self, sql: str, database: str = "app", among: Sequence[Which] = ()) -> list[list[Value]]:
        return self._on_database(lambda client: client.query(sql), database, among)

    def url(self, database: str) -> str:
        """For a stub."""
        return f"dqlite://{self.servers()}/{database}"

    def metrics_address(self, number: int) -> str:
        """The value of `--metrics` or LIBDQLITE_METRICS that `metrics` expects of this node."""
        return f"@{self.folder.name}-metrics{number}"

    def metrics(self, which: Which, page: str = "metrics") -> dict[str, float]:
        return metrics(self.metrics_address(self.number(which)), page, self.patience)

    # Commands of dqlite-node

    @property
    def program(self) -> NodeProgram:
        if not isinstance(self._host, NodeProgram):
            raise Failure("commands need a cluster whose default host is dqlite-node")
        return self._host

    def servers(self, *nodes: Which) -> str:
        """The value of `--servers` for these nodes, or for all."""
        return ",".join(self[it].address for it in nodes or self)

    def run(self, command: str, *words: str | Path, on: Which | None = None) -> subprocess.CompletedProcess[str]:
        """Runs a command with `--servers`, or `on` a node's machine with `--data`. It may fail."""
        program, target = self._aim(on)
        return program.run(command, *target, *words)

    def launch(self, command: str, *words: str | Path, on: Which | None = None) -> Process:
        """As `run`, in the background."""
        program, target = self._aim(on)
        return self.spawn(command, *program.command, command, *target, *words)

    def spawn(self, name: str, *command: str | Path) -> Process:
        """Runs any program in the background, with a log of its own."""
        log = self.folder / f"{name}-{len(list(self.folder.glob(f'{name}-*.log'))) + 1}.log"
        return self.enter_context(Process(command, self.program.environment, log, self.folder))

    def status(self, *nodes: Which) -> dict[str, Any]:
        """What `status --json` prints when it asks these nodes or all, and its exit status as `code`."""
        return self.program.status([self.servers(*nodes)])

    def wait_until_healthy(self, *nodes: Which) -> None:
        self.program.wait_until_healthy([self[it].address for it in nodes or self.running()])

    # Directories

    def image(self, which: Which) -> Path:
        """A copy of the node's directory at one instant, as in a snapshot of a virtual machine. The node goes on."""
        node = self[which]
        image = Path(tempfile.mkdtemp(prefix="image-", dir=self.folder))
        with ExitStack() as stack:
            if node.is_running() and not node.is_paused():
                node.pause()
                stack.callback(node.resume)
            _copy(node.directory, image)
        return image

    def empty(self, which: Which) -> None:
        """Kills the node, and empties its directory."""
        node = self[which]
        node.kill()
        if node.directory.exists():
            shutil.rmtree(node.directory)
        node.directory.mkdir(mode=0o700)

    def roll_back(self, which: Which, image: Path) -> None:
        """Kills the node, and replaces its directory with the image."""
        self.empty(which)
        _copy(image, self[which].directory)

    def clone(self, which: Which) -> Node:
        """A new node, not yet started, with the directory, ID and options of this one and an address of its own."""
        setup = self._setups[self[which]]
        node = self.new(*setup.options[len(self._options) :], host=setup.host, environment=setup.environment, wrapper=setup.wrapper)
        node.id = self[which].id
        self.roll_back(node, self.image(which))
        return node

    def mount_disk(self, which: Which, mib: int, kind: str = "tmpfs") -> Disk:
        """Gives a node that has not started yet a disk of its own."""
        node = self[which]
        disk = self._setups[node].disk = self.enter_context(closing(Disk(self.folder / f"disk{self.number(node)}", mib, kind)))
        self.callback(node.kill)
        node.directory = disk.path / "data"
        return disk

    def _new_address(self, number: int) -> str:
        return free_address()

    def _wrapper(self, node: Node) -> list[str]:
        """Executes a command on the node's machine."""
        return []

    def _address(self, node: Node) -> str:
        return self._setups[node].proxy or node.address

    def _aim(self, on: Which | None) -> tuple[NodeProgram, list[str]]:
        if on is None:
            return self.program, ["--servers", self.servers()]
        return self.program.within(*self._wrapper(self[on])), ["--data", str(self[on].directory)]

    def _on_database(self, work: Callable[[Client], T], database: str, among: Sequence[Which]) -> T:
        def attempt(leader: Node) -> T:
            with closing(Client(leader.address, self.patience)) as client:
                client.call("open", filename=database)
                return work(client)

        return self.on_leader(attempt, among)


def _members(node: Node) -> list[dict[str, Any]]:
    return node.call("cluster", format=1)["servers"]


def _copy(source: Path, target: Path) -> None:
    # Unlike shutil, cp copies sockets and keeps holes.
    subprocess.run(["cp", "--archive", "--no-target-directory", source, target], check=True)
