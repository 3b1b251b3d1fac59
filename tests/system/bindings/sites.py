"""Web applications with an embedded node, and clients that remember which writes were acknowledged.

Each application has three routes. `/plain/TEXT` inserts a note in autocommit mode. `/counted/TEXT` counts the notes in a transaction,
and inserts one with that number as its `serial`. `/` lists the notes in order.
"""

import json
import os
import signal
import socket
import subprocess
import threading
import time
import uuid
from collections import Counter
from contextlib import closing, suppress
from http.client import HTTPConnection, HTTPException

from harness import Process, Unavailable, retry, until
from harness.waiting import TIMEOUT


class Site(Process):
    """An application on one machine, with all its processes. `wrapper` returns the words that execute a command there."""

    def __init__(self, application, address, data, log, options=None, wrapper=list):
        super().__init__([], {}, log)
        self.address, self.data, self._application, self._wrapper = address, data, application, wrapper
        self._environment = {**application.environment, "SITE_DATA": str(data), "SITE_OPTIONS": json.dumps(options or {})}

    def start(self):
        self.launch(["setsid", *self._wrapper(), *self._application.command(self.address)], self._environment, self._application.folder)

    def run(self, *command):
        """Runs a command beside the application, and returns its output."""
        done = subprocess.run(
            [*self._wrapper(), *command], env=self._environment, cwd=self._application.folder, capture_output=True, text=True, timeout=3 * TIMEOUT
        )
        assert done.returncode == 0, done.stdout + done.stderr
        return done.stdout

    def freeze(self):
        os.killpg(self.pid, signal.SIGSTOP)

    def kill(self):
        if self.is_running():
            os.killpg(self.pid, signal.SIGKILL)
            until("the end of all workers", self._has_only_zombies)
        super().kill()

    def notes(self):
        """Waits until the application answers."""

        def attempt():
            self.require_running()
            return json.loads(request(HTTPConnection(self.address, timeout=TIMEOUT), "GET", "/"))

        return retry(f"an answer of {self.address}", attempt, 3 * TIMEOUT)

    def _has_only_zombies(self):
        threads = subprocess.run(["ps", "-L", "-o", "state=", "--sid", str(self.pid)], capture_output=True, text=True)
        return set(threads.stdout.split()) <= {"Z"}


def request(connection, method, path):
    try:
        with closing(connection):
            connection.request(method, path)
            response = connection.getresponse()
            body = response.read()
    except (OSError, HTTPException) as error:
        raise Unavailable(repr(error)) from None
    if response.status != 200:
        raise Unavailable(f"{response.status} {body[:100]}")
    return body


class Load:
    """Four clients write to a site until the `with` block ends. They send each note once."""

    def __init__(self, site):
        self.acknowledged, self.failed, self._durations = [], {}, []
        self._stopping = threading.Event()
        self._connections = [HTTPConnection(site.address, timeout=2 * TIMEOUT) for _ in range(4)]
        self._threads = [threading.Thread(target=self._write, args=pair) for pair in zip(self._connections, 2 * ["plain", "counted"])]

    def __enter__(self):
        for thread in self._threads:
            thread.start()
        return self

    def __exit__(self, *_):
        self._stopping.set()
        for thread in self._threads:
            thread.join()

    def __str__(self):
        return f"{len(self.acknowledged)} acknowledged, {len(self.failed)} failed, the slowest in {max(self._durations):.1f} s"

    def abandon(self):
        """Stops waiting for the answers of a machine that is off."""
        self._stopping.set()
        for connection in self._connections:
            if stream := connection.sock:
                with suppress(OSError):
                    stream.shutdown(socket.SHUT_RDWR)

    def wait_for_more(self, count):
        goal = len(self.acknowledged) + count
        until(f"{count} more acknowledged writes", lambda: len(self.acknowledged) >= goal, 3 * TIMEOUT)

    def _write(self, connection, route):
        while not self._stopping.wait(0.02):
            text, begun = uuid.uuid4().hex, time.monotonic()
            try:
                request(connection, "POST", f"/{route}/{text}")
                self.acknowledged.append(text)
            except Unavailable as error:
                self.failed[text] = str(error)
            self._durations.append(time.monotonic() - begun)


def anomalies(notes, loads):
    """The notes that are wrong, by kind. One whose request failed may be there or not."""
    found = Counter(note["text"] for note in notes)
    kinds = {
        "lost": [text for load in loads for text in load.acknowledged if text not in found],
        "doubled": [text for text, count in found.items() if count > 1],
        "miscounted": [note["text"] for index, note in enumerate(notes) if note["serial"] not in (None, index)],
    }
    return {kind: texts for kind, texts in kinds.items() if texts}
