"""Clusters of nodes on the C API. A `Cluster` has voters whose links may go through a `Network`. Clients reach the nodes directly."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from contextlib import ExitStack
from pathlib import Path
from typing import TypeVar

from .machine import free_address
from .network import Network
from .node import Library, Node
from .relays import Relays
from .waiting import Failure, Unavailable, until

T = TypeVar("T")

VOTER = 0


class Cluster:
    """Nodes with the IDs 1, 2, ... and the same options of `tools/host.c`. The end of the `with` block kills them."""

    def __init__(self, library: Library, network: Network | Relays | None, *options: str) -> None:
        self._library, self._network, self._options = library, network, options
        self._ids: dict[Node, int] = {}
        self._running = ExitStack()

    def __enter__(self) -> Cluster:
        return self

    def __exit__(self, *_: object) -> None:
        self._running.close()

    def add(self, directory: Path, address: str | None = None, wrapper: Sequence[str] = (), library: Library | None = None) -> Node:
        """Starts the next node and makes it a voter. The first one founds the cluster, unless its directory has one."""
        node_id, address, library = len(self._ids) + 1, address or free_address(), library or self._library
        bind = address
        if self._network:
            bind = free_address()
            self._network.route(node_id, address, bind)
        node = self._running.enter_context(library.start(directory, address, *self._options, node_id=node_id, bind=bind, wrapper=wrapper))
        self._ids[node] = node_id
        make_voter(node_id, address, {self._ids[it]: it for it in self._ids})
        return node

    def on_leader(self, work: Callable[[Node], T], among: Sequence[Node]) -> T:
        """Runs `work` once one of these nodes leads. Repeats it if it returns False or the leader changes meanwhile."""
        return on_leader({self._ids[node]: node for node in among}, work)

    def on_node(self, work: Callable[[Node], T], node: Node) -> T:
        """Transfers the leadership to this node, and runs `work` there."""

        def attempt(leader: Node) -> T:
            if leader is not node:
                _request_change(leader, "transfer", id=self._ids[node])
            return work(node)

        return self.on_leader(attempt, list(self._ids))


def on_leader(nodes: Mapping[int, Node], work: Callable[[Node], T], retry: type[Failure] = Unavailable) -> T:
    """Runs `work` once one of these nodes, by their IDs, leads. Repeats it if it returns False or raises `retry`."""

    def attempt() -> T:
        for node_id, node in nodes.items():
            if node.call("leader")["id"] == node_id:
                try:
                    return work(node)
                except retry as error:
                    raise Unavailable(str(error)) from None
        raise Unavailable("none of them leads")

    return until(f"the leader among nodes {list(nodes)}", attempt)


def make_voter(node_id: int, address: str, nodes: Mapping[int, Node]) -> None:
    """Has the leader among `nodes` add a running node, and waits until that node votes."""

    def votes(leader: Node) -> bool:
        roles = {server["id"]: server["role"] for server in leader.call("cluster", format=1)["servers"]}
        if node_id not in roles:
            _request_change(leader, "add", id=node_id, address=address)
        elif roles[node_id] != VOTER:
            _request_change(leader, "assign", id=node_id, role=VOTER)
        return roles.get(node_id) == VOTER

    on_leader(nodes, votes)


def _request_change(leader: Node, request: str, **fields: object) -> None:
    """A leader refuses a change while another is under way or the node is behind, so a refusal calls for another try."""
    try:
        leader.call(request, **fields)
    except Failure as error:
        raise Unavailable(str(error)) from None
