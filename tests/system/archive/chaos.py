"""Kills nodes, archivers and the store at random, then compares every position of the archive with a model."""

import random
from contextlib import closing

from harness import Client, free_address, until
from harness.waiting import Unavailable
from scene import check, now

COMMITS_PER_FAULT = 5
VOTER = 0


class Run:
    """Three nodes, of which the first has `--archive`, and two more archivers."""

    ARCHIVERS = 2

    def __init__(self, scene, seed):
        self.scene, self.random = scene, random.Random(seed)
        self.addresses = [free_address() for _ in range(3)]
        self.nodes = [self.serve(0, "--new-cluster")] + [self.serve(at, "--join", self.addresses[0]) for at in (1, 2)]
        until("three voters", lambda: [it["role"] for it in self.nodes[0].call("cluster", format=1)["servers"]] == [VOTER] * 3)
        self.execute("CREATE TABLE IF NOT EXISTS t(id INTEGER PRIMARY KEY, a); REPLACE INTO t VALUES(0, 0)")
        self.archivers = [self.archiver() for _ in range(self.ARCHIVERS)]
        # Row 0 has the number of the state. Each state comes with a time before its commit.
        self.states = [({0: 0}, None)]
        scene.wait_for_rows([[0, 0]])

    def serve(self, at, *options):
        hosted = ("--archive", self.scene.store.location, "--archive-interval", "100ms") if "--new-cluster" in options else ()
        return self.scene.serve(str(at), self.addresses[at], *options, *hosted)

    def archiver(self):
        return self.scene.archiver(",".join(self.addresses))

    def execute(self, sql):
        """The statements must be such that repeating them changes nothing."""

        def attempt():
            for address in self.addresses:
                try:
                    with closing(Client(address)) as client:
                        client.call("open", filename="app")
                        return client.execute(sql)
                except Unavailable:
                    pass
            return False

        until("a commit", attempt)

    def commit(self):
        rows, number, key = dict(self.states[-1][0]), len(self.states), self.random.randrange(1, 60)
        if self.random.random() < 0.2:
            change = f"DELETE FROM t WHERE id BETWEEN {key} AND {key + 20}"
            rows = {id: a for id, a in rows.items() if not key <= id <= key + 20}
        else:
            rows[key] = "x" + self.random.randbytes(self.random.choice([10, 500, 9000])).hex()
            change = f"REPLACE INTO t VALUES({key}, '{rows[key]}')"
        self.states.append(({**rows, 0: number}, now()))
        self.execute(f"BEGIN IMMEDIATE; {change}; UPDATE t SET a = {number} WHERE id = 0; COMMIT")

    def kill_node(self):
        leader = self.nodes[0].call("leader")["address"]
        at = self.addresses.index(leader) if leader and self.random.random() < 0.7 else self.random.randrange(3)
        self.nodes[at].kill()
        yield
        self.nodes[at] = self.serve(at)

    def kill_archivers(self):
        killed = self.random.choice([[0], [1], [0, 1]])
        for at in killed:
            self.archivers[at].kill()
        yield
        for at in killed:
            self.archivers[at] = self.archiver()

    def kill_store(self):
        self.scene.store.kill()
        yield
        self.scene.store.start()

    def rows(self, number):
        return [list(row) for row in sorted(self.states[number][0].items())]

    def compare(self):
        scene, last = self.scene, len(self.states) - 1
        position, number = scene.wait_for_rows(self.rows(last)), last
        while number > 0:
            position, rows = scene.export("--before", position)
            # A commit whose answer was lost is made twice.
            check(rows[0][1] in (number, number - 1), f"state {rows[0][1]} comes before {number}")
            number = rows[0][1]
            check(rows == self.rows(number), f"position {position} has other rows than state {number}")
        for number in self.random.sample(range(1, last + 1), 3):
            rows = scene.export("--at", self.states[number][1])[1]
            check(rows[0][1] < number and rows == self.rows(rows[0][1]), f"the time before state {number} gives state {rows[0][1]}")
        history = scene.run("history", "--verify", scene.store.location)
        check("gap" not in history and history.count("timeline") == 1, history)


def scenario(seed, faults):
    def kills(scene):
        run = Run(scene, seed)
        kinds = [run.kill_node, run.kill_archivers, run.kill_store]
        order = [kind for _ in range(faults) for kind in run.random.sample(kinds, len(kinds))]
        for fault in order[:faults]:
            before = run.random.randrange(1, COMMITS_PER_FAULT)
            for _ in range(before):
                run.commit()
            for _ in fault():
                for _ in range(COMMITS_PER_FAULT - before):
                    run.commit()
        run.compare()

    kills.__name__ = f"kills_with_seed_{seed}"
    return kills
