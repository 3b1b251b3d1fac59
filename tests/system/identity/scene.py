"""Nodes that a scenario starts, stops and asks, on any library."""

import itertools
import json
import os
import re
import shlex
import struct
import subprocess
import sys
from contextlib import ExitStack, closing

from harness import ROOT, Client, Failure, NodeProgram, free_address, make_voter, on_leader, until
from harness.waiting import TIMEOUT, Unavailable

CLIENT, REPORT = 1, 64

# dqlite_node_recover() on a directory, as LXD and go-dqlite's shell call it.
RECOVER = """
import ctypes, json, sys
class Info(ctypes.Structure):
    _fields_ = [("id", ctypes.c_uint64), ("address", ctypes.c_char_p)]
library, node, members = ctypes.CDLL("libdqlite.so.0"), ctypes.c_void_p(), json.loads(sys.argv[2])
infos = (Info * len(members))(*(Info(number, address.encode()) for number, address in members))
assert library.dqlite_node_create(ctypes.c_uint64(1), b"1", sys.argv[1].encode(), ctypes.byref(node)) == 0
assert library.dqlite_node_recover(node, infos, len(members)) == 0
"""


def expect(holds, text):
    if not holds:
        raise Failure(text)


def running(machines):
    """Their nodes by ID."""
    return {machine.id: machine.node for machine in machines if machine.node}


class Machine:
    """A directory and an address, with or without a running node."""

    def __init__(self, directory, node_id):
        self.directory, self.id, self.address, self.node = directory, node_id, free_address(), None

    def kill(self):
        if self.node:
            self.node.kill()
        self.node = None

    def log(self):
        return self.directory.with_name(self.directory.name + ".log").read_text(errors="replace")

    def wait_for_line(self, text):
        until(f"{text!r} in the log of {self.directory}", lambda: text in self.log())

    def cluster(self):
        """The identity that the running node reports, and its origin."""
        with closing(Client(self.address)) as client:
            client.call_raw(CLIENT, b"extends?")
            _, body = client.call_raw(REPORT, struct.pack("<Q", 0))
        found = re.search(rb"cluster_record\0+(\w+) (\w+)", body)
        return found and (found[1].decode(), found[2].decode())

    def stored_cluster(self):
        path = self.directory / "cluster-id"
        return path.exists() and tuple(path.read_text().split()[:2])


class Scene:
    """The machines of one scenario. The end of the `with` block kills their nodes."""

    def __init__(self, folder, dist, program, library):
        folder.mkdir()
        self.folder, self.library = folder, library
        self._environment = {**os.environ, "LD_LIBRARY_PATH": str(dist), "LIBDQLITE_TRACE": "3", "LIBDQLITE_SERVER_REFRESH_MS": "200"}
        self._program = NodeProgram([program], self._environment)
        self._running, self._names = ExitStack(), itertools.count(1)

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self._running.close()

    def machine(self, node_id=0):
        machine = Machine(self.folder / f"node{next(self._names)}", node_id)
        self._running.callback(machine.kill)
        return machine

    # dqlite-node

    def tool(self, *words):
        """The exit status, and all output."""
        done = self._program.run(*map(str, words))
        return done.returncode, done.stdout if done.stdout.startswith("{") else done.stdout + done.stderr

    def program(self, url, statement):
        """The exit status and all output of a SQLite program."""
        code = "import sqlite3, sys; print(sqlite3.connect(sys.argv[1]).execute(sys.argv[2]).fetchall())"
        environment = {**self._environment, "LD_PRELOAD": self._environment["LD_LIBRARY_PATH"] + "/libdqlitevfs.so"}
        done = subprocess.run([sys.executable, "-c", code, url, statement], env=environment, capture_output=True, text=True, timeout=TIMEOUT, check=False)
        return done.returncode, done.stdout + done.stderr

    def succeed(self, *words):
        code, text = self.tool(*words)
        expect(code == 0, f"{words}: exit status {code}: {text}")
        return text

    def refuse(self, expected, *words):
        code, text = self.tool(*words)
        expect(code == 1 and expected in text, f"{words}: {expected!r} expected, found exit status {code}: {text}")

    def serve(self, machine, *options):
        machine.node = self._program.serve(machine.directory, machine.address, *options)

    def found(self, count=3):
        machines = [self.machine() for _ in range(count)]
        for machine in machines:
            self.serve(machine, "--address", machine.address, *(["--new-cluster"] if machine is machines[0] else ["--join", machines[0].address]))
        self._program.wait_until_healthy([machine.address for machine in machines])
        return machines

    @staticmethod
    def count(status, role):
        return sum(member["role"] == role for member in status["members"])

    def status(self, *machines):
        return self._program.status([machine.address for machine in machines])

    def wait_for_status(self, machine, holds):
        def attempt():
            status = self.status(machine)
            if not holds(status):
                raise Unavailable(json.dumps(status))
            return status

        return until(f"the status at {machine.address}", attempt)

    def sql(self, machine, text):
        return self.succeed("sql", "--servers", machine.address, "--timeout", "50", "--format", "csv", "app", text).split()[1:]

    @staticmethod
    def documented(start, machine, **addresses):
        """The arguments of the manual's command that begins with `start`, for this machine. `_1_2` stands for 10.0.1.2:9001."""
        page = (ROOT / "docs/operations.md").read_text().replace("\\\n", "")
        lines = [line for line in map(str.strip, page.splitlines()) if line.startswith(f"dqlite-node {start}")]
        expect(len(lines) == 1, f"one command '{start}' expected in the manual, found {lines}")
        line = re.sub(r"10\.0\.(\d)\.(\d):9001", lambda found: addresses[f"_{found[1]}_{found[2]}"], lines[0])
        return [word.replace("/var/lib/dqlite", str(machine.directory)) for word in shlex.split(line, comments=True)[1:]]

    # Programs on the C API

    def host(self, machine, library=None):
        machine.kill()
        library, trace = library or self.library, {"LIBDQLITE_TRACE": "3"}
        machine.node = library.start(machine.directory, machine.address, "latency=50", node_id=machine.id, environment=trace)

    def hosts(self, *libraries):
        """A cluster of voters with the ids 1, 2, ..., and a table."""
        machines = [self.machine(number + 1) for number in range(len(libraries))]
        for machine, library in zip(machines, libraries):
            self.host(machine, library)
            self.add(machine, machines)
        self.on_leader(machines, lambda leader: leader.node.open("app").execute("CREATE TABLE IF NOT EXISTS t(a PRIMARY KEY)"))
        return machines

    @staticmethod
    def on_leader(machines, work):
        by_node = {machine.node: machine for machine in machines}
        return on_leader(running(machines), lambda leader: work(by_node[leader]), retry=Failure)

    @staticmethod
    def add(machine, others):
        make_voter(machine.id, machine.address, running(others))

    def make_leader(self, machine, machines):
        self.on_leader(machines, lambda leader: leader is machine or not leader.node.call("transfer", id=machine.id))

    def insert(self, machines, value):
        self.on_leader(machines, lambda leader: leader.node.open("app").execute("INSERT OR IGNORE INTO t VALUES(?)", [value]))

    def rows(self, machines):
        return self.on_leader(machines, lambda leader: [row[0] for row in leader.node.open("app").query("SELECT a FROM t ORDER BY rowid")])

    def recover(self, machine, members):
        members = json.dumps([(member.id, member.address) for member in members])
        subprocess.run([sys.executable, "-c", RECOVER, machine.directory, members], env=self._environment, check=True, timeout=TIMEOUT)

    @staticmethod
    def common_cluster(machines):
        """Waits until all have stored the same identity."""

        def attempt():
            found = {machine.cluster() for machine in machines} | {machine.stored_cluster() for machine in machines}
            if len(found) > 1:
                raise Unavailable(str(found))
            return found.pop()

        return until("one identity", attempt)
