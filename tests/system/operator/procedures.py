"""The procedures for quorum loss that go-dqlite, MicroK8s and LXD publish, on nodes of programs that embed a library.

A seed chooses the procedure, and what has happened to each survivor before. Afterwards every survivor must be able to lead,
with all rows, and all must start again.
"""

from __future__ import annotations

import itertools
import random
import shutil
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path

from harness import Failure, Library, Node, free_address, make_voter, on_leader
from harness.tools import library
from offline import Fault, Recovery, copy_log_as_documented, damage_log


@dataclass(eq=False)
class Host:
    id: int
    address: str
    directory: Path
    node: Node | None = None


class Embedded:
    """A library, and the programs on it."""

    def __init__(self, name: str, build: Path, interrupts: bool) -> None:
        self.library, self.recovery, self.interrupts = Library(name, build), Recovery(name, build), interrupts
        self.is_c = library.Library(name).is_c


class Rescue:
    """One cluster that loses its quorum once or twice. `done` gets a line for each step."""

    def __init__(self, embedded: Embedded, folder: Path, seed: int, done: list[str]) -> None:
        self._embedded, self._folder, self._done, self._random = embedded, folder, done, random.Random(seed)
        self._options = ["latency=50", *self._random.choice([[], ["snapshot=8,16"]])]
        self._ids, self._rows = itertools.count(1), 0
        self._all: list[Host] = []

    def run(self) -> None:
        self._folder.mkdir()
        try:
            members = [self._new_host()]
            self._start(members[0])
            for _ in range(self._random.randint(1, 2)):
                members = self._rescue(self._grow(members))
        finally:
            self._kill(self._all)

    def _rescue(self, members: list[Host]) -> list[Host]:
        """Returns the members of the recovered cluster."""
        # Without a transfer the whole log of the first cluster has term 1, like the entry of a recovery.
        source = self._random.choice([members[0], *members])
        self._write(source, members)
        self._kill(members)
        others = self._random.sample([host for host in members if host is not source], self._random.randint(1, 2))
        procedure = self._random.choice([self._go_dqlite, self._go_dqlite, self._metadata_kept, self._lxd_archive, self._lxd_edit, self._lxd_alone])
        if procedure != self._lxd_edit:
            self._happen(source, [self._intact, self._intact, self._recovered_alone])
            for host in others:
                self._happen(host, [self._intact, self._damaged, self._reinstalled, self._emptied, self._recovered_alone])
        self._done.append(f"{procedure.__name__[1:]}: recover node {source.id}, with {[host.id for host in others]}")
        members = procedure(source, others)
        for host in members:
            # Without metadata the C library bootstraps node 1 again, over its log.
            if self._embedded.is_c and host.id == 1 and not any(host.directory.glob("metadata?")):
                shutil.copy(next(source.directory.glob("metadata?")), host.directory)
        for host in self._random.sample(members, len(members)):
            self._start(host)
        for host in members:
            self._write(host, members, 1)
        self._kill(members)
        for host in members:
            self._start(host)
        self._write(members[0], members, 1)
        return members

    # Procedures

    def _go_dqlite(self, source: Host, others: list[Host]) -> list[Host]:
        """MicroK8s has the same steps."""
        self._recover(source, [source, *others])
        for host in others:
            copy_log_as_documented(source.directory, host.directory)
        return [source, *others]

    def _metadata_kept(self, source: Host, others: list[Host]) -> list[Host]:
        kept = {path: path.read_bytes() for host in others for path in host.directory.glob("metadata?")}
        members = self._go_dqlite(source, others)
        for path, content in kept.items():
            path.write_bytes(content)
        return members

    def _lxd_archive(self, source: Host, others: list[Host]) -> list[Host]:
        """`lxd cluster edit` packs the whole directory for the other members."""
        self._recover(source, [source, *others])
        for host in others:
            shutil.rmtree(host.directory)
            shutil.copytree(source.directory, host.directory)
        return [source, *others]

    def _lxd_edit(self, source: Host, others: list[Host]) -> list[Host]:
        """Older versions run on each member, which is safe for equal logs only."""
        last_entry = self._embedded.recovery.last_entry
        members = [source, *(host for host in others if last_entry(host.directory) == last_entry(source.directory))]
        for host in members:
            self._recover(host, members, may_kill=False)
        return members

    def _lxd_alone(self, source: Host, _: list[Host]) -> list[Host]:
        """`lxd cluster recover-from-quorum-loss`"""
        self._recover(source, [source])
        return [source]

    # What has happened to a survivor

    def _happen(self, host: Host, events: list[Callable[[Host], None]]) -> None:
        event = self._random.choice(events)
        self._done.append(f"node {host.id}: {event.__name__[1:]}")
        event(host)

    def _intact(self, _: Host) -> None:
        pass

    def _damaged(self, host: Host) -> None:
        damage_log(host.directory)
        # A node may refuse to start with it.
        with suppress(Failure):
            self._start(host)
        self._kill([host])

    def _emptied(self, host: Host) -> None:
        shutil.rmtree(host.directory)
        host.directory.mkdir()

    def _reinstalled(self, host: Host) -> None:
        self._emptied(host)
        self._run_alone(Host(1, host.address, host.directory))

    def _recovered_alone(self, host: Host) -> None:
        for _ in range(self._random.randint(1, 2)):
            self._recover(host, [host])
            self._run_alone(host)

    def _run_alone(self, host: Host) -> None:
        self._start(host)
        try:
            self._on_leader([host], lambda leader: leader.node.open("own").execute("CREATE TABLE IF NOT EXISTS t(a)"))
        finally:
            self._kill([host])

    # Nodes

    def _recover(self, host: Host, members: list[Host], may_kill: bool = True) -> None:
        fault, kills = Fault.draw(self._random), self._random.random() < 0.5 and may_kill and self._embedded.interrupts
        self._done += [f"kill the recovery of node {host.id} at {fault.call} {fault.number}"] if kills else []
        self._embedded.recovery.set_members(host.directory, [(member.id, member.address) for member in members], fault if kills else None)

    def _new_host(self) -> Host:
        number = next(self._ids)
        self._all.append(Host(number, free_address(), self._folder / f"host{number}"))
        return self._all[-1]

    def _start(self, host: Host) -> None:
        trace = {"LIBDQLITE_TRACE": "3"}
        host.node = self._embedded.library.start(host.directory, host.address, *self._options, node_id=host.id, environment=trace)

    @staticmethod
    def _kill(hosts: list[Host]) -> None:
        for host in hosts:
            if host.node:
                host.node.kill()
            host.node = None

    def _grow(self, members: list[Host]) -> list[Host]:
        while len(members) < 3:
            self._start(new := self._new_host())
            members = [*members, new]
            make_voter(new.id, new.address, {host.id: host.node for host in members})
        return members

    def _write(self, host: Host, members: list[Host], count: int = 12) -> None:
        """Makes this host the leader, checks its rows, and adds some."""

        def write(leader: Host) -> int | bool:
            if leader is not host:
                leader.node.call("transfer", id=host.id)
                return False
            client = host.node.open("app")
            client.execute("CREATE TABLE IF NOT EXISTS t(a INTEGER PRIMARY KEY)")
            for row in range(self._rows, self._rows + count):
                client.execute("INSERT OR IGNORE INTO t VALUES(?)", [row])
            return client.query("SELECT count(*) FROM t")[0][0]

        found = self._on_leader(members, write)
        self._rows += count
        if found != self._rows:
            raise Failure(f"node {host.id} leads with {found} of {self._rows} rows")

    @staticmethod
    def _on_leader(hosts: list[Host], work: Callable[[Host], object]) -> object:
        by_node = {host.node: host for host in hosts}
        return on_leader({host.id: host.node for host in hosts}, lambda leader: work(by_node[leader]), retry=Failure)
