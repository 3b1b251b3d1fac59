"""All machines of one run, and what must hold among them after each step."""

from __future__ import annotations

import json

from harness import Cluster, Failure, NodeProgram, retry, until
from harness.waiting import Unavailable
from operations.machines import Machine, View
from operations.rows import Rows

VOTERS = 3
# The exit status of a node that was told that it was removed.
REMOVED = 3
# Members may disagree for a moment after `status` asked them, but not each time.
STATUS_TRIES = 5


class Site:
    """`members` belong to the present cluster. `strays` were removed from it, or belong to an earlier one."""

    def __init__(self, cluster: Cluster, *options: str) -> None:
        """`options` are for all nodes."""
        self._cluster, self._options = cluster, options
        self.folder, self.release = cluster.folder, cluster.program
        self.members: list[Machine] = []
        self.strays: list[Machine] = []
        self.generation = 0
        self.rows = Rows(self.release, self.servers)
        self._all: list[Machine] = []

    def new_machine(self, release: NodeProgram, address: str | None = None) -> Machine:
        self._all.append(Machine(self._cluster, self._cluster.new(*self._options, address=address), release, self.generation))
        return self._all[-1]

    def servers(self) -> str:
        return ",".join(machine.address for machine in self.members)

    def running(self) -> list[Machine]:
        return [machine for machine in self.members if machine.started]

    def is_whole(self) -> bool:
        return self.running() == self.members

    def is_upgraded(self) -> bool:
        return all(machine.release == self.release for machine in self.members)

    def must_have_leader(self) -> bool:
        """Up to three members all vote. With more, a majority of the voters must run, whoever is asked who they are."""
        running = {machine.address for machine in self.running()}
        if 2 * len(running) <= len(self.members):
            return False
        if len(self.members) <= VOTERS or self.is_whole():
            return True
        views = [retry(f"the view of {machine}", machine.view) for machine in self.running()]
        return all(2 * len(view.voters & running) > len(view.voters) for view in views)

    def leader_view(self) -> View:
        def ask() -> View:
            self._check_exits()
            for machine in self.running():
                if (view := machine.view()).leader == machine.address:
                    return view
            raise Unavailable("no member leads")

        return retry(f"a leader among {len(self.running())} of {len(self.members)} members", ask)

    def settle(self) -> None:
        """Waits, as an operator does after a change of the members, until the cluster lists them and has its voters."""

        def is_settled() -> bool:
            view = self.leader_view()
            if view.members != {machine.address for machine in self.members} or len(view.voters) != min(VOTERS, len(self.members)):
                raise Unavailable(f"the leader has {view}")
            return all(machine.view().members == view.members for machine in self.running() if machine.address in view.voters)

        until(f"the members {self.servers()}", is_settled)

    def check(self) -> None:
        self._check_exits()
        if self.must_have_leader():
            voters = self.leader_view().voters
            if self.is_upgraded() and len(voters) < min(VOTERS, len(self.members)):
                raise Failure(f"only {len(voters)} of {len(self.members)} members vote")
            self.rows.check()
            retry("a complete verification", self._verify)
        for machine in self.running()[:1] + [stray for stray in self.strays if stray.started]:
            self._check_status(machine)

    def _check_exits(self) -> None:
        for machine in self._all:
            status = machine.node.exit_status() if machine.started else None
            # A node of an earlier release believes any cluster.
            if status == REMOVED and machine in self.strays and (machine.removed or machine.release != self.release):
                machine.kill()
            elif status is not None:
                machine.node.require_running()

    def _verify(self) -> None:
        """Fails on any finding, since no step damages data. A cluster whose members all run must get a complete result."""
        servers = ",".join(machine.address for machine in self.running())
        done = self.release.run("verify", "--servers", servers, "--timeout", "1", "--json")
        if done.returncode not in (0, 2):
            raise Failure(f"verify exited with {done.returncode}: {done.stdout}{done.stderr}")
        if done.returncode and self.is_whole() and self.is_upgraded():
            raise Unavailable(done.stdout)

    def _check_status(self, asked: Machine) -> None:
        for _ in range(STATUS_TRIES):
            done = self.release.run("status", "--servers", asked.address, "--timeout", "1", "--json")
            status = json.loads(done.stdout)
            if (status["state"] == "healthy") != (done.returncode == 0):
                raise Failure(f"status exited with {done.returncode}: {done.stdout}")
            if status["state"] != "healthy" or not (disagreement := self._disagreement(status)):
                return
        raise Failure(f"status through {asked} says healthy, but {disagreement}")

    def _disagreement(self, status: dict) -> str | None:
        started = {machine.address: machine for machine in self.members + self.strays if machine.started}
        listed = {member["address"]: member["role"] for member in status["members"]}
        if missing := listed.keys() - started.keys():
            return f"{missing} do not run"
        if len({started[address].generation for address in listed}) > 1:
            return f"its members belong to different clusters: {[str(started[address]) for address in listed]}"
        try:
            views = {started[address].view() for address, role in listed.items() if role == "voter"}
        except Unavailable as error:
            return str(error)
        return f"the voters say {views}" if len(views) > 1 else None
