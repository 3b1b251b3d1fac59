"""Feeds whose lines a scenario reads."""

import json
import os
import select
import subprocess
import tempfile

from harness import Failure
from harness.waiting import TIMEOUT

POSITION_LOST = 3


def insert(key, value):
    return {"op": "insert", "table": "t", "new": {"id": key, "a": value}}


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
        assert self.process.returncode == status and text in self.errors(), f"{status} and {text!r} expected, found {self.process}: {self.errors()!r}"
        return [json.loads(line) for line in output.splitlines()]


def start_piped(cluster, *command):
    errors = cluster.enter_context(tempfile.NamedTemporaryFile(dir=cluster.folder, prefix="feed-", suffix=".log", delete=False))
    process = subprocess.Popen(command, cwd=cluster.folder, env=cluster.program.environment, stdout=subprocess.PIPE, stderr=errors)
    cluster.enter_context(process)
    cluster.callback(process.kill)
    return Feed(process, errors)


def changes(cluster, *words):
    return start_piped(cluster, *cluster.program.command, "changes", *words)


def follow(cluster, servers, *options, state="state", database="app"):
    return changes(cluster, "--servers", servers, "--state", state, *options, database)
