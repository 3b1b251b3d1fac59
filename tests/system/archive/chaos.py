"""Random commits and kills, and a model with the rows after each commit."""


from harness import Failure, until
from harness.basics import now

COMMITS_PER_FAULT = 5


class Run:
    """Three nodes, of which the first has `--archive`, and two more archivers."""

    ARCHIVERS = 2

    def __init__(self, cluster, archive, chance):
        self.cluster, self.archive, self.random = cluster, archive, chance
        self.nodes = [cluster.new(environment=self.environment(at)) for at in range(3)]
        for at in range(3):
            self.serve(at, *(["--join", cluster.servers(1)] if at else ["--new-cluster"]))
        until("three voters", lambda: list(cluster.roles().values()) == ["voter"] * 3)
        self.cluster.execute("CREATE TABLE IF NOT EXISTS t(id INTEGER PRIMARY KEY, a); REPLACE INTO t VALUES(0, 0)")
        self.archivers = [self.archiver() for _ in range(self.ARCHIVERS)]
        # Row 0 has the number of the state. Each state comes with a time before its commit.
        self.states = [({0: 0}, None)]
        archive.wait_for_rows([[0, 0]])

    def environment(self, at):
        return {}

    def serve(self, at, *options):
        hosted = ("--archive", self.archive.store.location, "--archive-interval", "100ms") if "--new-cluster" in options else ()
        self.cluster.start(self.nodes[at], *options, *hosted)

    def archiver(self):
        return self.archive.archiver(self.cluster.servers())

    def commit(self):
        rows, number, key = dict(self.states[-1][0]), len(self.states), self.random.randrange(1, 60)
        if self.random.random() < 0.2:
            change = f"DELETE FROM t WHERE id BETWEEN {key} AND {key + 20}"
            rows = {id: a for id, a in rows.items() if not key <= id <= key + 20}
        else:
            rows[key] = "x" + self.random.randbytes(self.random.choice([10, 500, 9000])).hex()
            change = f"REPLACE INTO t VALUES({key}, '{rows[key]}')"
        self.states.append(({**rows, 0: number}, now()))
        self.cluster.execute(f"BEGIN IMMEDIATE; {change}; UPDATE t SET a = {number} WHERE id = 0; COMMIT")

    def kill_node(self):
        at = self.nodes.index(self.cluster.leader()) if self.random.random() < 0.7 else self.random.randrange(3)
        self.nodes[at].kill()
        yield
        self.serve(at)

    def kill_archivers(self):
        killed = self.random.choice([[0], [1], [0, 1]])
        for at in killed:
            self.archivers[at].kill()
        yield
        for at in killed:
            self.archivers[at] = self.archiver()

    def kill_store(self):
        self.archive.store.kill()
        yield
        self.archive.store.start()

    def rows(self, number):
        return [list(row) for row in sorted(self.states[number][0].items())]

    def compare(self):
        archive, last = self.archive, len(self.states) - 1
        position, number = archive.wait_for_rows(self.rows(last)), last
        while number > 0:
            position, rows = archive.export("--before", position)
            # A commit whose answer was lost is made twice.
            assert rows[0][1] in (number, number - 1), f"state {rows[0][1]} comes before {number}"
            number = rows[0][1]
            assert rows == self.rows(number), f"position {position} has other rows than state {number}"
        for number in self.random.sample(range(1, last + 1), 3):
            try:
                rows = archive.export("--at", self.states[number][1])[1]
            except Failure:
                rows = archive.export_uncertain(self.states[number][1], "has lost their times")[1]
            assert rows[0][1] < number and rows == self.rows(rows[0][1]), f"the time before state {number} gives state {rows[0][1]}"
        history = archive.run("history", "--verify", archive.store.location)
        assert "gap" not in history and history.count("timeline") == 1, history
