"""The procedures for quorum loss that go-dqlite, MicroK8s and LXD publish, on nodes of programs that embed a library.

A seed chooses the procedure, and what has happened to each survivor before. Afterwards every survivor must be able to lead,
with all rows, and all must start again.
"""

from __future__ import annotations

import random
import shutil
from collections.abc import Callable
from contextlib import suppress

from harness import Cluster, Failure, Library, Node
from operations.offline import Fault, Recovery, copy_log_as_documented, damage_log


class Rescue:
    """One cluster that loses its quorum once or twice. Prints each step."""

    def __init__(self, cluster: Cluster, library: Library, recovery: Recovery, seed: int) -> None:
        self._cluster, self._library, self._recovery, self._random = cluster, library, recovery, random.Random(seed)
        self._options = ["latency=50", *self._random.choice([[], ["snapshot=8,16"]])]
        self._rows = 0

    def run(self) -> None:
        members = []
        for _ in range(self._random.randint(1, 2)):
            members += self._cluster.grow(3 - len(members), *self._options, host=self._library, environment={"LIBDQLITE_TRACE": "3"})
            members = self._rescue(members)

    def _rescue(self, members: list[Node]) -> list[Node]:
        """Returns the members of the recovered cluster."""
        # Without a transfer the whole log of the first cluster has term 1, like the entry of a recovery.
        leader = self._random.choice([members[0], *members])
        self._write(leader, members)
        self._cluster.kill(*members)
        # Each procedure starts from the newest log. The leader's may lack rows that both followers have stored.
        source = max(dict.fromkeys([leader, *members]), key=lambda node: self._recovery.log_end(node.directory))
        others = self._random.sample([node for node in members if node is not source], self._random.randint(1, 2))
        procedure = self._random.choice([self._go_dqlite, self._go_dqlite, self._metadata_kept, self._lxd_archive, self._lxd_edit, self._lxd_alone])
        if procedure != self._lxd_edit:
            self._happen(source, [self._intact, self._intact, self._recovered_alone])
            for node in others:
                self._happen(node, [self._intact, self._damaged, self._reinstalled, self._emptied, self._recovered_alone])
        print(f"{procedure.__name__[1:]}: recover node {source.id}, with {[node.id for node in others]}")
        members = procedure(source, others)
        for node in members:
            # Without metadata the C library bootstraps node 1 again, over its log.
            if self._library.is_c and node.id == 1 and not any(node.directory.glob("metadata?")):
                shutil.copy(next(source.directory.glob("metadata?")), node.directory)
        for node in self._random.sample(members, len(members)):
            self._cluster.start(node)
        for node in members:
            self._write(node, members, 1)
        self._cluster.kill(*members)
        for node in members:
            self._cluster.start(node)
        self._write(members[0], members, 1)
        return members

    # Procedures

    def _go_dqlite(self, source: Node, others: list[Node]) -> list[Node]:
        """MicroK8s has the same steps."""
        self._recover(source, [source, *others])
        for node in others:
            copy_log_as_documented(source.directory, node.directory)
        return [source, *others]

    def _metadata_kept(self, source: Node, others: list[Node]) -> list[Node]:
        kept = {path: path.read_bytes() for node in others for path in node.directory.glob("metadata?")}
        members = self._go_dqlite(source, others)
        for path, content in kept.items():
            path.write_bytes(content)
        return members

    def _lxd_archive(self, source: Node, others: list[Node]) -> list[Node]:
        """`lxd cluster edit` packs the whole directory for the other members."""
        self._recover(source, [source, *others])
        for node in others:
            shutil.rmtree(node.directory)
            shutil.copytree(source.directory, node.directory)
        return [source, *others]

    def _lxd_edit(self, source: Node, others: list[Node]) -> list[Node]:
        """Older versions run on each member, which is safe for equal logs only."""
        last_entry = self._recovery.last_entry
        members = [source, *(node for node in others if last_entry(node.directory) == last_entry(source.directory))]
        for node in members:
            self._recover(node, members, may_kill=False)
        return members

    def _lxd_alone(self, source: Node, _: list[Node]) -> list[Node]:
        """`lxd cluster recover-from-quorum-loss`"""
        self._recover(source, [source])
        return [source]

    # What has happened to a survivor

    def _happen(self, node: Node, events: list[Callable[[Node], None]]) -> None:
        event = self._random.choice(events)
        print(f"node {node.id}: {event.__name__[1:]}")
        event(node)

    def _intact(self, _: Node) -> None:
        pass

    def _damaged(self, node: Node) -> None:
        damage_log(node.directory)
        # A node may refuse to start with it.
        with suppress(Failure):
            self._cluster.start(node)
        node.kill()

    def _emptied(self, node: Node) -> None:
        self._cluster.empty(node)

    def _reinstalled(self, node: Node) -> None:
        self._emptied(node)
        own_id, node.id = node.id, 1
        self._run_alone(node)
        node.id = own_id

    def _recovered_alone(self, node: Node) -> None:
        for _ in range(self._random.randint(1, 2)):
            self._recover(node, [node])
            self._run_alone(node)

    def _run_alone(self, node: Node) -> None:
        self._cluster.start(node)
        self._cluster.on_leader(lambda leader: leader.open("own").execute("CREATE TABLE IF NOT EXISTS t(a)"), [node], Failure)
        node.kill()

    # Nodes

    def _recover(self, node: Node, members: list[Node], may_kill: bool = True) -> None:
        fault, kills = Fault.draw(self._random), self._random.random() < 0.5 and may_kill and self._recovery.interrupts
        if kills:
            print(f"kill the recovery of node {node.id} at {fault.call} {fault.number}")
        self._recovery.set_members(node.directory, [(member.id, member.address) for member in members], fault if kills else None)

    def _write(self, node: Node, members: list[Node], count: int = 12) -> None:
        """Makes this node the leader, checks its rows, and adds some."""

        def write(leader: Node) -> int | bool:
            if leader is not node:
                leader.call("transfer", id=node.id)
                return False
            client = node.open("app")
            client.execute("CREATE TABLE IF NOT EXISTS t(a INTEGER PRIMARY KEY)")
            for row in range(self._rows, self._rows + count):
                client.execute("INSERT OR IGNORE INTO t VALUES(?)", [row])
            return client.query("SELECT count(*) FROM t")[0][0]

        found = self._cluster.on_leader(write, members, Failure)
        self._rows += count
        if found != self._rows:
            raise Failure(f"node {node.id} leads with {found} of {self._rows} rows")
