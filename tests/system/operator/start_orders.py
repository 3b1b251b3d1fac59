"""After a recovery that keeps two of three nodes, all three start in every order. The one that was left out must stay out.

Its log lacks rows, but counts as newer, since the entry of a recovery has term 1. The C library loses the rows.
"""

from __future__ import annotations

import itertools
import shutil
from collections.abc import Mapping, Sequence
from contextlib import ExitStack
from pathlib import Path

from harness import Failure, Node, free_address, make_voter, on_leader, until
from offline import copy_log_as_documented
from procedures import Embedded

RECOVERED, COPIED, STALE = NODES = 1, 2, 3


class StartOrders:
    """One recovery, whose directories are copied for each order."""

    def __init__(self, embedded: Embedded, folder: Path) -> None:
        self._embedded, self._folder = embedded, folder
        self._addresses = {number: free_address() for number in NODES}

    def run(self) -> list[str]:
        """Returns a line for each order that fails."""
        self._recover(prepared := self._folder / "prepared")
        trials = [(order, 0) for order in itertools.permutations(NODES)]
        # A node has no identity if it was emptied, or has only run the C library.
        trials += [((STALE, COPIED, RECOVERED), COPIED), ((COPIED, STALE, RECOVERED), STALE)]
        failures = []
        for number, (order, without_identity) in enumerate(trials):
            shutil.copytree(prepared, folder := self._folder / f"order{number}")
            if without_identity:
                (folder / str(without_identity) / "cluster-id").unlink()
            try:
                self._start_in_order(folder, order)
                shutil.rmtree(folder)
            except Failure as error:
                failures.append(f"start order {order} in {folder.name} FAILED: {error}")
        return failures

    def _recover(self, folder: Path) -> None:
        folder.mkdir(parents=True)
        with ExitStack() as stack:
            nodes: dict[int, Node] = {}
            for number in NODES:
                nodes[number] = stack.enter_context(self._start(folder, number))
                make_voter(number, self._addresses[number], nodes)
            _write(nodes, STALE, "CREATE TABLE IF NOT EXISTS t(a UNIQUE)")
            nodes.pop(STALE).kill()
            _write(nodes, RECOVERED, "INSERT OR IGNORE INTO t VALUES(1)")
        self._embedded.recovery.set_members(folder / str(RECOVERED), [(number, self._addresses[number]) for number in (RECOVERED, COPIED)])
        copy_log_as_documented(folder / str(RECOVERED), folder / str(COPIED))

    def _start_in_order(self, folder: Path, order: Sequence[int]) -> None:
        with ExitStack() as stack:
            nodes: dict[int, Node] = {}
            for number in order:
                nodes[number] = stack.enter_context(self._start(folder, number))
                if STALE in nodes:
                    until("the refusal of the stale node", lambda: _is_refused(nodes))
            del nodes[STALE]
            found = on_leader(
                nodes, lambda leader: (leader.open("app").query("SELECT a FROM t"), [it["id"] for it in leader.call("cluster", format=1)["servers"]])
            )
            if found != ([[1]], [RECOVERED, COPIED]):
                raise Failure(f"the rows and the members are {found}")

    def _start(self, folder: Path, number: int) -> Node:
        trace = {"LIBDQLITE_TRACE": "3"}
        return self._embedded.library.start(folder / str(number), self._addresses[number], "latency=50", node_id=number, environment=trace)


def _write(nodes: Mapping[int, Node], number: int, sql: str) -> None:
    """Runs a statement with this node as the leader."""

    def write(leader: Node) -> None:
        if leader is not nodes[number]:
            leader.call("transfer", id=number)
        nodes[number].open("app").execute(sql)

    on_leader(nodes, write, retry=Failure)


def _is_refused(nodes: Mapping[int, Node]) -> bool:
    if nodes[STALE].call("leader")["id"]:
        raise Failure("the stale node is part of a majority")
    return all(f"connection of a server closed: node {STALE} at" in node.output() for number, node in nodes.items() if number != STALE)
