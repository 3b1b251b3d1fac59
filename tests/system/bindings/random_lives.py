"""Processes start, attach, fork, stop and are killed at random, and their directories are copied and replaced.

In the end each directory has exactly the rows that were acknowledged for its cluster, and so has the archive.
usage: SEED STEPS ADDRESS ADDRESS
"""

import itertools
import os
import random
import shutil
import sys

from prelude import Agent, Node, failure, run

chance, numbers, peers = random.Random(int(sys.argv[1])), itertools.count(), sys.argv[3:]
PROCESSES_MAX, DIRECTORIES_MAX = 4, 5


class Directory:
    def __init__(self, name, rows, **options):
        self.name, self.rows, self.options = name, rows, options
        # Processes that can run the node, and those that cannot.
        self.hosts, self.clients = [], []

    def start(self):
        agent = Agent()
        agent(f"(node := Node({self.name!r}, timeout=120, **{self.options}))")
        self.hosts.append(agent)

    def serve(self):
        for directory in (production, self) if self.name == "standby" else (self,):
            if not directory.hosts:
                directory.start()

    def attach(self):
        self.clients.append(Agent())
        self.clients[-1](f"(node := Node({self.name!r}, timeout=120, attach_only=True))")

    def fork(self):
        self.clients.append(Agent(parent=chance.choice(self.hosts + self.clients)))

    def end(self):
        agent = chance.choice(self.hosts + self.clients)
        (self.hosts if agent in self.hosts else self.clients).remove(agent)
        chance.choice([agent.kill, agent.exit])()

    def end_all(self):
        while self.hosts or self.clients:
            self.end()

    def copy(self):
        if self is standby or len(directories) == DIRECTORIES_MAX:
            return
        self.end_all()
        copy = Directory(f"copy{next(numbers)}", list(self.rows), archive="off", address="off")
        shutil.copytree(self.name, copy.name, ignore=shutil.ignore_patterns("dqlite-access*"))
        if self is production:
            assert "is a copy" in str(failure(Node, copy.name))
            assert os.system(f"dqlite-node recover --archive off {copy.name}") == 0
        directories.append(copy)
        copy.write()

    def replace(self):
        """A process that has used the old node starts an empty one at the same path."""
        if self in (production, standby):
            return
        survivor = self.hosts.pop()
        self.end_all()
        survivor("node.stop()")
        shutil.rmtree(self.name)
        survivor(f"(node := Node({self.name!r}))")
        self.hosts, self.rows = [survivor], []

    def query(self, agent, *statements):
        return agent(f"run('{self.name}/dqlite-embed/app.connect=forever.db', 'CREATE TABLE IF NOT EXISTS t (n)', *{statements})")

    def write(self):
        self.serve()
        for agent in self.hosts + self.clients:
            self.rows.append(next(numbers))
            found = self.query(agent, f"INSERT INTO t VALUES ({self.rows[-1]})", "SELECT n FROM t ORDER BY n")
            assert found == self.rows, (self.name, found, self.rows)


production = Directory("production", [], archive="backups")
production.write()
production.end_all()
Node("standby").stop()
production.options.update(address=peers[0], peers=peers, voters=1)
standby = Directory("standby", production.rows, address=peers[1], peers=peers, voters=1)
directories = [production, standby, Directory("alone", [])]
standby.write()
for _ in range(int(sys.argv[2])):
    directory = chance.choice(directories)
    is_full = len(directory.hosts + directory.clients) >= PROCESSES_MAX
    step = "end" if is_full else chance.choice(["start", "attach", "fork", "end", "end", "copy", "replace"])
    print(step, directory.name, flush=True)
    directory.serve()
    getattr(directory, step)()
    directory.write()
for directory in reversed(directories):
    directory.write()
    directory.end_all()
with Node("production") as node:
    run(node.database("app"), "CREATE TABLE last (a)")
assert run(Node("restored", restore_from="backups").database("app"), "SELECT n FROM t ORDER BY n") == production.rows
