"""A program that embeds a node. It runs the commands of `embedding.Remote`, one a line, until that closes the socket.

usage: application.py SOCKET
"""

import json
import os
import random
import re
import socket
import sqlite3
import sys
import time

import dqlite_embed


class Application:
    def __init__(self):
        self._node, self._open = None, []

    def start(self, directory, options):
        self._node = dqlite_embed.Node(directory, **options)

    def wait_until_ready(self, seconds):
        self._node.wait_until_ready(seconds)

    def health(self):
        health = self._node.health()
        return ("healthy" if health.healthy else "; ".join(health.problems)) + ("" if health.ready else ", not ready")

    def time_health(self):
        begun = time.monotonic()
        self._node.health()
        return time.monotonic() - begun

    def roles(self):
        return [member.role for member in self._node.members()]

    def request(self, database, *statements):
        """Opens a database, runs statements and closes it, as a web server does for a request. Returns the last rows."""
        db = self._node.connect(database, isolation_level=None)
        try:
            return [db.execute(sql).fetchall() for sql in statements][-1]
        finally:
            db.close()

    def keep_open(self, database, *statements):
        self._open.append(self._node.connect(database, isolation_level=None))
        return self.execute(*statements)

    def execute(self, *statements):
        """On the connection that was last kept open."""
        return [self._open[-1].execute(sql).fetchall() for sql in statements][-1]

    def open_provisional(self, database):
        self._open.append(self._node.connect(database, isolation_level=None, timeout=60, provisional=True))

    def order(self, count, look_ups, items):
        """Adds orders of random items. Returns how many requests for pages that took."""
        before = self._page_requests()
        for _ in range(count):
            basket = ",".join(map(str, random.sample(range(1, items + 1), look_ups)))
            self.execute("BEGIN IMMEDIATE", f"INSERT INTO orders SELECT sum(price) FROM items WHERE rowid IN ({basket})", "COMMIT")
        return self._page_requests() - before

    def _page_requests(self):
        return int(re.search(r"(\d+) reads", self.execute("PRAGMA dqlite_status")[0][0])[1])

    def fork(self):
        """Starts a worker, which has a socket of its own. Returns its process ID."""
        if pid := os.fork():
            return pid
        try:
            os.close(self._socket.detach())
            self.serve()
        finally:
            os._exit(0)

    def stop(self):
        self._node.stop()

    def serve(self):
        self._socket = socket.socket(socket.AF_UNIX)
        self._socket.connect(sys.argv[1])
        for line in self._socket.makefile():
            command, *arguments = json.loads(line)
            try:
                response = {"result": getattr(self, command)(*arguments)}
            except (dqlite_embed.Error, sqlite3.Error) as error:
                response = {"error": str(error)}
            self._socket.sendall(json.dumps(response).encode() + b"\n")


Application().serve()
