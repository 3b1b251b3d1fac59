"""What a scenario works with: nodes, and feeds whose lines it reads."""

import json
import os
import select
import subprocess
import tempfile
from contextlib import ExitStack

from harness import Failure, NodeProgram, free_address, until
from harness.waiting import TIMEOUT


def expect(found, wanted, what):
    if found != wanted:
        raise Failure(f"{what}: {wanted!r:.1500} expected, found {found!r:.1500}")


class Feed:
    """A running `dqlite-node changes`. It blocks when its pipe is full, as under a slow consumer."""

    def __init__(self, process, errors):
        self.process, self._errors, self._lines, self._rest = process, errors, [], b""
        self.position = None

    def commit(self):
        """The events up to the next commit line, without that line."""
        events = []
        while (event := self.event())["op"] != "commit":
            events.append(event)
        self.position = event["position"]
        return events

    def changes(self):
        """The events of the next commit that has any."""
        while not (events := self.commit()):
            pass
        return events

    def event(self):
        while not self._lines:
            if not select.select([self.process.stdout], [], [], TIMEOUT)[0]:
                raise Failure(f"the feed is silent: {self.errors()}")
            if not (data := os.read(self.process.stdout.fileno(), 1 << 16)):
                raise Failure(f"the feed exited with {self.process.wait()}: {self.errors()}")
            *self._lines, self._rest = (self._rest + data).split(b"\n")
        return json.loads(self._lines.pop(0))

    def errors(self):
        return os.pread(self._errors.fileno(), 1 << 16, 0).decode()

    def kill(self):
        self.process.kill()
        self.process.wait()

    def fails(self, status, text):
        """Waits for the exit. Returns the events that were not read before."""
        output = b"".join(line + b"\n" for line in self._lines) + self._rest + self.process.communicate(timeout=TIMEOUT)[0]
        expect((self.process.returncode, text in self.errors()), (status, True), f"the exit with {text!r} in {self.errors()!r}")
        return [json.loads(line) for line in output.splitlines()]


class Scene(ExitStack):
    def __init__(self, folder, dist, program):
        super().__init__()
        folder.mkdir()
        self.folder = folder
        environment = {"LD_LIBRARY_PATH": str(dist), "PATH": str(program.parent), "TMPDIR": str(folder), "LIBDQLITE_SERVER_REFRESH_MS": "200"}
        self.program = NodeProgram([program], environment, cwd=folder)

    def serve(self, name, address, *options):
        return self.enter_context(self.program.serve(self.folder / name, address, "--address", address, *options))

    def first_node(self, *options, name="node"):
        """A new cluster, and a connection to its database `app`, which has the table `t`."""
        node = self.serve(name, free_address(), "--new-cluster", *options)
        until("a leader", lambda: node.open("app").execute("CREATE TABLE IF NOT EXISTS t(id INTEGER PRIMARY KEY, a)"))
        return node, node.open("app")

    def start(self, *command):
        errors = self.enter_context(tempfile.TemporaryFile(dir=self.folder))
        process = subprocess.Popen(command, cwd=self.folder, env=self.program.environment, stdout=subprocess.PIPE, stderr=errors)
        self.enter_context(process)
        self.callback(process.kill)
        return Feed(process, errors)

    def changes(self, *words):
        return self.start(*self.program.command, "changes", *words)

    def feed(self, servers, *options, state="state", database="app"):
        return self.changes("--servers", servers, "--state", state, *options, database)
