"""Moves clocks, restarts all nodes in turn, and loses or refuses objects, at random and in a directory.

One rule holds after each fault: `status` becomes healthy, and then every acknowledged commit can be restored, apart from those before
the gap that it reports. Only a lost object excuses such a gap.
"""

import shutil
import time
from pathlib import Path

from archive.chaos import Run
from archive.commands import shim, stop_either_way
from harness import retry, until
from harness.node import Node
from harness.waiting import Unavailable

DAY = 86400


class HealthRun(Run):
    """Three nodes with `--archive`. Audits are paced by the interval, so that is short."""

    ARCHIVERS = 0

    def __init__(self, cluster, archive, chance):
        self.shim, self.objects = shim(cluster, "clock"), Path(archive.store.location).resolve()
        super().__init__(cluster, archive, chance)
        # Each later base has parts.
        self.cluster.execute("CREATE TABLE IF NOT EXISTS filler AS SELECT zeroblob(2200000)")
        # No reported gap may reach beyond this state. It is None while a loss may still be reported.
        self.excused = 0
        self.since = until("the first audit", lambda: (self.status()["archive"] or {}).get("since_index") or False)

    def environment(self, at):
        return {"LD_PRELOAD": str(self.shim), "CLOCK_OFFSET": str(self.cluster.folder / f"clock-{at}")}

    def serve(self, at, *options):
        hosted = "--archive", self.archive.store.location, "--archive-interval", "10ms"
        self.cluster.start(self.nodes[at], *options, *hosted)

    def status(self):
        time.sleep(0.2)
        return self.cluster.status()

    def store_a_commit(self):
        self.commit()
        self.archive.wait_for_rows(self.rows(len(self.states) - 1))

    def move_clocks(self):
        for sign in self.random.sample([1, -1], 2):
            links = [self.cluster.folder / f"clock-{at}" for at in range(3)]
            for link in links:
                link.symlink_to(str(sign * self.random.choice([7200, 30 * DAY, 365 * DAY])))
            # Enough for a base, for the announcement of what it replaces, and for the deletion.
            for _ in range(3):
                self.store_a_commit()
            for link in links:
                link.unlink()

    def restart_in_turn(self):
        for at in self.random.sample(range(3), 3):
            self.random.choice([stop_either_way, Node.kill])(self.nodes[at])
            self.commit()
            self.serve(at)
            until("a healthy cluster", lambda: self.status()["state"] == "healthy")

    def lose_an_object(self):
        names = [it for it in self.archive.store.objects() if "/log/" in it or "/parts/" in it]
        lost = Path(self.random.choice(self.random.choice([names, names[-4:]])))
        lost.unlink(missing_ok=True)
        # An older base may stand in for it, so that restores succeed before the audit has noticed.
        self.excused = None

    def empty_the_store(self):
        for timeline in self.objects.glob("?" * 16):
            shutil.rmtree(timeline.rename(self.cluster.folder / "lost"))
        self.excused = None

    def refuse_objects(self):
        """Reads go on."""
        unfinished = self.objects / ".unfinished"

        def block():
            shutil.rmtree(unfinished, ignore_errors=True)
            unfinished.touch()
            return unfinished.is_file()

        until("the end of a write", block)
        self.commit()
        until("the refusal in status", lambda: any("cannot write" in it for it in self.status()["problems"]))
        unfinished.unlink()

    def export(self, *options):
        """The index and the number of a state. A refusal may be lag, but wrong rows never are."""
        status, output = self.cluster.program.outcome("export", "--from", self.archive.store.location, *options, "app", "out.db")
        if status:
            raise Unavailable(f"healthy, but {output}")
        position, rows = self.archive.exported(output)
        assert rows == self.rows(rows[0][1]), f"position {position} has other rows than state {rows[0][1]}"
        return int(position.split("-")[2]), rows[0][1]

    def check_rule(self):
        status = self.status()
        if status["state"] != "healthy" or not status["archive"]:
            raise Unavailable(f"not healthy: {status['problems']}")
        since = status["archive"].get("since_index") or 0
        index, number = self.export()
        if number < len(self.states) - 1:
            raise Unavailable(f"healthy, but the newest state is {number}")
        while number > 0 and index > since:
            index, earlier = self.export("--before", str(index))
            assert earlier in (number, number - 1), f"state {earlier} comes before {number}"
            number = earlier
        if self.excused is not None:
            assert number <= self.excused, f"a gap before state {number}, though nothing was lost after {self.excused}"
        elif since > self.since:
            self.excused = len(self.states) - 1
        self.since = max(self.since, since)


def test_healthy_means_restorable(cluster, archive, chance, pytestconfig):
    run, faults = HealthRun(cluster, archive, chance), pytestconfig.option.faults
    kinds = [run.move_clocks, run.restart_in_turn, run.lose_an_object, run.empty_the_store, run.refuse_objects]
    order = [kind for _ in range(faults) for kind in chance.sample(kinds, len(kinds))]
    for fault in order[: max(faults, len(kinds))]:
        print(fault.__name__)
        run.store_a_commit()
        fault()
        run.commit()
        retry("the rule", run.check_rule)
