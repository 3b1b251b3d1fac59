"""What operators do to a cluster. A step returns what it did, or None if it does not apply now."""

from __future__ import annotations

import json
import random
import time
from collections.abc import Callable
from pathlib import Path

from harness import Failure, NodeProgram, free_address, retry, until
from operations.machines import Machine, View
from operations.offline import Fault, Recovery, copy_log_as_documented, damage_log
from operations.site_state import VOTERS, Site

MEMBERS_MAX = 5
# How long a machine may stay down before the next step: the leader looks at the roles twice meanwhile.
AWAY_SECONDS = 2.5


class Operator:
    def __init__(self, site: Site, seed: int, recovery: Recovery) -> None:
        self._site, self._random, self._recovery = site, random.Random(seed), recovery
        self._backups: list[tuple[Path, frozenset[int]]] = []

    def found(self, release: NodeProgram) -> str:
        site = self._site
        site.members = [site.new_machine(release) for _ in range(VOTERS)]
        if release == site.release and self._random.random() < 0.5:
            for machine in self._shuffled(site.members):
                machine.launch("--peers", site.servers())
            how = "--peers"
        else:
            site.members[0].start("--new-cluster")
            for machine in site.members[1:]:
                machine.start("--join", site.members[0].address)
            how = "--join"
        site.settle()
        return f"found a cluster with {how}" + ("" if release == site.release else ", on the earlier release")

    def step(self) -> str:
        weights: dict[Callable[[], str | None], int] = {self.upgrade: 12, self.transfer: 2, self.grow: 4, self.backup: 2}
        weights |= {self.restore: 1, self.recover: 1, self.bring_back: 8, self.retire: 1}
        # The earlier release takes the vote of a node that is away.
        if self._site.is_upgraded():
            weights |= {self.stop: 4, self.start: 10, self.reboot: 2, self.cut_power: 1}
            weights |= {self.lose_disk: 2, self.replace: 2, self.shrink: 1, self.renumber: 1, self.recover_two: 1}
        while True:
            if done := self._random.choices(list(weights), list(weights.values()))[0]():
                return done

    def stop(self) -> str | None:
        if not (machine := self._pick(self._site.running())):
            return None
        how, away = self._take_down(machine), self._random.choice([0, AWAY_SECONDS, AWAY_SECONDS])
        time.sleep(away)
        return f"{how} {machine}, and wait {away} s"

    def start(self) -> str | None:
        if not (machine := self._pick([machine for machine in self._site.members if not machine.started])):
            return None
        machine.start()
        return f"start {machine}"

    def reboot(self) -> str | None:
        if not (machine := self._pick(self._site.running())):
            return None
        how = self._take_down(machine)
        machine.start()
        return f"{how} and start {machine}"

    def cut_power(self) -> str:
        for machine in self._site.members:
            machine.kill()
        for machine in self._shuffled(self._site.members):
            machine.start()
        return "cut the power of all members, and start them"

    def upgrade(self) -> str | None:
        site = self._site
        if not (machine := self._pick([machine for machine in site.members if machine.release != site.release])):
            return None
        machine.stop()
        machine.release = site.release
        machine.start()
        site.settle()
        return f"upgrade {machine}"

    def transfer(self) -> str | None:
        site = self._site
        if not site.is_whole():
            return None
        view = site.leader_view()
        if not (machine := self._pick([machine for machine in site.members if machine.address in view.voters - {view.leader}])):
            return None
        # Roles may change meanwhile, and then it is refused.
        done = site.release.run("transfer", "--servers", site.servers(), machine.address)
        return f"transfer the leadership to {machine}: {done.stderr.strip() or 'done'}"

    def grow(self) -> str | None:
        site = self._site
        if len(site.members) == MEMBERS_MAX or not site.is_whole():
            return None
        # After a recovery the other machines usually come back empty, under their addresses.
        stray = self._pick(site.strays) if self._random.random() < 0.5 else None
        if stray:
            stray.kill()
            site.strays.remove(stray)
        machine = self._join(stray.address if stray else None)
        return f"add {machine}" + (f" in the place of {stray}" if stray else "")

    def shrink(self) -> str | None:
        site = self._site
        if len(site.members) == 1 or not site.is_whole():
            return None
        machine = self._random.choice(site.members)
        self._remove(machine)
        return f"remove {machine} while it runs"

    def replace(self) -> str | None:
        if not (machine := self._expendable()):
            return None
        machine.kill()
        self._remove(machine)
        return f"replace {machine} by {self._join(None)}"

    def lose_disk(self) -> str | None:
        site = self._site
        if not (lost := self._expendable()):
            return None
        lost.kill()
        old_ids = set(self._ids().values())
        machine = site.new_machine(site.release, lost.address)
        site.members[site.members.index(lost)] = machine
        machine.launch("--peers", site.servers())
        until(f"a new ID for {machine}", lambda: bool(set(self._ids().values()) - old_ids))
        site.settle()
        return f"{lost} loses its disk, and starts empty with --peers"

    def backup(self) -> str | None:
        site = self._site
        if not site.must_have_leader():
            return None
        rows, folder = site.rows.acknowledged(), site.folder / f"backup{len(self._backups)}"
        retry("a backup", lambda: site.release.attempt("backup", "--servers", site.servers(), "--all", folder))
        self._backups.append((folder, rows))
        return f"write {folder.name}"

    def restore(self) -> str | None:
        site = self._site
        if not self._backups:
            return None
        folder, rows = self._random.choice(self._backups)
        with site.rows.paused():
            wiped = self._random.choice(site.members)
            self._give_up_all_but(wiped)
            machine = site.new_machine(site.release, wiped.address)
            words = ("restore", "--new", machine.node.directory, "--address", machine.address, folder)
            if self._is_killed(*words) and not (machine.node.directory / "info.yaml").exists():
                site.release.require(*words)
            site.members = [machine]
            site.rows.go_back_to(rows)
            machine.start()
        return f"restore {folder.name} on {machine}, in the place of {wiped}"

    def recover(self) -> str | None:
        site = self._site
        if not site.is_whole():
            return None
        with site.rows.paused():
            view = site.leader_view()
            machine = self._random.choice([machine for machine in site.members if machine.address in view.voters])
            has_all_rows = machine is self._kill_and_find_newest_log(view)
            self._give_up_all_but(machine)
            machine.release, machine.generation = site.release, site.generation
            words = ("recover", "--archive", "keep", "--allow-loss", machine.node.directory)
            if is_damaged := self._random.random() < 0.3:
                damage_log(machine.node.directory)
                # A node that has just joined can have most of its log in the first batch. Without that, nothing is left to recover.
                if "up to entry 0 " in site.release.run("check", machine.node.directory).stdout:
                    status, said = site.release.outcome(*words)
                    if status != 1 or "restore the file" not in said:
                        raise Failure(f"expected the refusal of a log without entries, found status {status}: {said}")
                    damage_log(machine.node.directory)
                    is_damaged = False
            self._finish(*words)
            site.members = [machine]
            machine.start()
            if is_damaged or not has_all_rows:
                site.rows.create_table()
                site.rows.go_back_to(site.rows.read())
        return f"recover {machine}" + (", which is damaged" if is_damaged else "")

    def recover_two(self) -> str | None:
        site = self._site
        if len(site.members) < VOTERS or not site.is_whole():
            return None
        site.settle()
        with site.rows.paused():
            ids = self._ids()
            source = self._kill_and_find_newest_log(site.leader_view())
            other = self._random.choice([machine for machine in site.members if machine is not source])
            self._give_up_all_but(source, other)
            site.members = [source, other]
            self._recovery.set_members(source.node.directory, [(ids[machine.address], machine.address) for machine in site.members], self._fault())
            copy_log_as_documented(source.node.directory, other.node.directory)
            for machine in self._shuffled(site.members):
                machine.generation = site.generation
                machine.start()
        site.settle()
        return f"recover {source}, and copy its log to {other}"

    def bring_back(self) -> str | None:
        strays = [stray for stray in self._site.strays if not stray.started]
        if not strays:
            return None
        # A removed node exits, so nothing is waited for.
        for stray in strays:
            stray.launch() if stray.removed or stray.release != self._site.release else stray.start()
        return f"bring back {', '.join(map(str, strays))}"

    def retire(self) -> str | None:
        if not (stray := self._pick(self._site.strays)):
            return None
        stray.kill()
        self._site.strays.remove(stray)
        return f"retire {stray}"

    def renumber(self) -> str | None:
        site = self._site
        if not site.is_whole():
            return None
        with site.rows.paused():
            for machine in self._shuffled(site.members):
                self._take_down(machine)
            moves = {machine.address: free_address() for machine in site.members}
            for machine in site.members:
                if len(site.members) > 1:
                    self._finish("renumber", machine.node.directory, *(f"{old}={new}" for old, new in moves.items()))
                machine.node.address = moves[machine.address]
            for machine in self._shuffled(site.members):
                machine.start()
        site.settle()
        return f"renumber: {moves}"

    def _fault(self) -> Fault | None:
        fault = Fault.draw(self._random)
        return fault if self._random.random() < 0.5 and self._recovery.interrupts else None

    def _is_killed(self, *words: str | Path) -> bool:
        program = self._site.release
        if fault := self._fault():
            return fault.run([*program.command, *words], program.environment, self._site.folder / "trace") is not None
        program.require(*words)
        return False

    def _finish(self, *words: str | Path) -> None:
        if self._is_killed(*words):
            self._site.release.require(*words)

    def _pick(self, machines: list[Machine]) -> Machine | None:
        return self._random.choice(machines) if machines else None

    def _shuffled(self, machines: list[Machine]) -> list[Machine]:
        return self._random.sample(machines, len(machines))

    def _take_down(self, machine: Machine) -> str:
        if self._random.random() < 0.5:
            machine.kill()
            return "kill"
        machine.stop()
        return "stop"

    def _expendable(self) -> Machine | None:
        """A member whose data all others can do without."""
        site = self._site
        if len(site.members) < VOTERS or not site.is_whole():
            return None
        site.settle()
        return self._random.choice(site.members)

    def _ids(self) -> dict[str, int]:
        site = self._site
        status = site.release.run("status", "--servers", site.servers(), "--json").stdout
        if not (members := json.loads(status)["members"]):
            raise Failure(f"status lists no members: {status}")
        return {member["address"]: member["id"] for member in members}

    def _join(self, address: str | None) -> Machine:
        site = self._site
        machine = site.new_machine(site.release, address)
        machine.start("--join", site.servers())
        site.members.append(machine)
        site.settle()
        return machine

    def _remove(self, machine: Machine) -> None:
        site = self._site
        site.members.remove(machine)
        site.strays.append(machine)
        machine.removed = True
        site.release.require("remove", "--servers", f"{site.servers()},{machine.address}", "--timeout", "60", machine.address)
        site.settle()

    def _kill_and_find_newest_log(self, view: View) -> Machine:
        """Returns a voter with every acknowledged row: the leader, unless it was ahead of its own disk."""
        for machine in self._site.members:
            machine.kill()
        voters = [machine for machine in self._site.members if machine.address in view.voters]
        return max(voters, key=lambda machine: (self._recovery.log_end(machine.node.directory), machine.address == view.leader))

    def _give_up_all_but(self, *kept: Machine) -> None:
        """Kills the members. The others are taken for lost, and may come back."""
        site = self._site
        for machine in site.members:
            machine.kill()
        site.strays += [machine for machine in site.members if machine not in kept]
        site.generation += 1
