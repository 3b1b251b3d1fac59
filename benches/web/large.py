"""A process with one large database, and a forked worker. It runs the loads that its input names, and prints their figures.

usage: large.py FOLDER MB MEMORY     MEMORY is the node's budget in MiB, or `file` for a plain SQLite file
"""

from __future__ import annotations

import multiprocessing
import random
import sqlite3
import sys
import time
from functools import cached_property
from importlib import import_module
from multiprocessing.connection import Connection
from pathlib import Path

# Each row takes a page.
ROWS_PER_MB, BATCH = 250, 1000


class Client:
    def __init__(self, path: str, rows: int) -> None:
        self._path, self._rows = path, rows

    @cached_property
    def db(self) -> sqlite3.Connection:
        return sqlite3.connect(self._path, isolation_level=None, timeout=120)

    def fill(self) -> None:
        self.db.executescript("PRAGMA journal_mode=WAL; CREATE TABLE large(id INTEGER PRIMARY KEY, content); CREATE TABLE orders(note)")
        insert = "WITH s(n) AS (VALUES (?1) UNION ALL SELECT n + 1 FROM s LIMIT ?2) INSERT INTO large SELECT n, printf('%-3000d', n) FROM s"
        for first in range(0, self._rows, BATCH):
            self.db.execute(insert, (first, min(BATCH, self._rows - first)))

    def read(self) -> None:
        key = random.randrange(self._rows)
        if (found := int(self.db.execute("SELECT substr(content, 1, 12) FROM large WHERE id = ?", (key,)).fetchall()[0][0])) != key:
            raise ValueError(f"row {key} expected, found {found}")

    def scan(self) -> None:
        self.db.execute("SELECT sum(typeof(content) = 'text') FROM large").fetchall()

    def insert(self) -> None:
        self.db.execute("INSERT INTO orders VALUES ('thanks')")

    def update(self) -> None:
        self.db.execute("UPDATE large SET content = printf('%-2990d%10d', id, ?) WHERE id = ?", (random.randrange(10**9), random.randrange(self._rows)))

    def measure(self, load: str, seconds: float) -> float:
        """Calls per second, or for `peak` this process's largest size in MiB."""
        if load == "peak":
            return int(Path("/proc/self/status").read_text().split("VmHWM:")[1].split()[0]) / 1024
        send, count, began = getattr(self, load), 0, time.monotonic()
        while not count or time.monotonic() - began < seconds:
            send()
            count += 1
        return count / (time.monotonic() - began)


def work(client: Client, link: Connection, other_end: Connection) -> None:
    # So that the worker ends with its parent.
    other_end.close()
    try:
        while True:
            link.send(client.measure(*link.recv()))
    except EOFError:
        return


def main() -> None:
    folder, mb, memory = sys.argv[1:]
    node = None if memory == "file" else import_module("dqlite_embed").Node(f"{folder}/data", memory=int(memory))
    path, rows = node.database("app") if node else f"{folder}/file.db", int(mb) * ROWS_PER_MB
    near, far = multiprocessing.Pipe()
    multiprocessing.get_context("fork").Process(target=work, args=(Client(path, rows), far, near), daemon=True).start()
    far.close()
    own = Client(path, rows)
    own.fill()
    print("ready", flush=True)
    for place, load, seconds in map(str.split, sys.stdin):
        if place == "worker":
            near.send((load, float(seconds)))
        print(near.recv() if place == "worker" else own.measure(load, float(seconds)), flush=True)


if __name__ == "__main__":
    main()
