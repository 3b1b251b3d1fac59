"""One machine of a web application. It forks its workers, as gunicorn --preload does.

usage: machine.py KIND NUMBER HOST...

Each line of the standard input is a JSON list of a method of `Machine` and its arguments, and gets a line of JSON as its answer.
"""

from __future__ import annotations

import json
import multiprocessing
import os
import random
import signal
import sqlite3
import sys
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from functools import cached_property, partial
from importlib import import_module
from multiprocessing.connection import Connection
from pathlib import Path
from typing import Any

ROWS, OTHER_TABLES, WORKERS, THREADS_MAX, PORT, TIMEOUT = 20_000, 30, 4, 16, 9001, 60
OPTIONS: dict[str, dict[str, object]] = {"ours": {}, "provisional": {"provisional": True}, "stale": {"stale": 1}, "lease": {}, "local": {}, "tuned": {"provisional": True}}
READS = {"lease": "lease", "local": "local", "tuned": "local"}
LARGE_ROWS = 30_000

# The seconds of each request, and the number of added orders.
Result = tuple[list[float], int]


class Client:
    """The requests of one worker or thread."""

    def __init__(self, kind: str, connect: Callable[[], Any]) -> None:
        self._kind, self._connect, self._added = kind, connect, 0
        self._mark, self._begin, self._key = ("%s", "BEGIN", "BIGSERIAL") if kind == "postgres" else ("?", "BEGIN IMMEDIATE", "INTEGER")

    @cached_property
    def db(self) -> Any:
        return self._connect()

    def fill(self) -> None:
        if self._kind == "file":
            self.db.execute("PRAGMA journal_mode=WAL")
        self.db.execute("BEGIN")
        # A new connection has to parse these.
        for n in range(OTHER_TABLES):
            self.db.execute(f"CREATE TABLE other{n}(id INTEGER PRIMARY KEY, name TEXT NOT NULL UNIQUE, made TEXT, owner INTEGER)")
        self.db.execute("CREATE TABLE items(id INTEGER PRIMARY KEY, sold INTEGER, about TEXT)")
        self.db.execute(f"CREATE TABLE orders(id {self._key} PRIMARY KEY, item INTEGER, note TEXT)")
        self.db.execute("CREATE INDEX by_item ON orders(item)")
        self.db.cursor().executemany(f"INSERT INTO items VALUES({self._mark}, 0, {self._mark})", [(n, os.urandom(50).hex()) for n in range(ROWS)])
        self.db.execute("COMMIT")

    def reach_leader(self) -> None:
        self.db.execute(self._begin)
        self.db.execute("COMMIT")

    def repeat(self, request: str, seconds: float) -> Result:
        send, before, end = getattr(self, request), self._added, time.monotonic() + seconds
        times: list[float] = []
        while (start := time.monotonic()) < end or not times:
            send()
            times.append(time.monotonic() - start)
        return times, self._added - before

    def page(self) -> None:
        for _ in range(10):
            self._read()

    def fresh_page(self) -> None:
        client = Client(self._kind, self._connect)
        with closing(client.db):
            client.page()

    def paced_page(self) -> None:
        """Keeps a read lease, and leaves the processors to others."""
        self._read()
        time.sleep(0.02)

    def fill_large(self) -> None:
        self.db.execute("CREATE TABLE large(id INTEGER PRIMARY KEY, content)")
        for _ in range(LARGE_ROWS // 1000):
            self.db.execute("WITH s(n) AS (VALUES (1) UNION ALL SELECT n + 1 FROM s LIMIT 1000) INSERT INTO large SELECT NULL, randomblob(3000) FROM s")

    def large_page(self) -> None:
        for _ in range(10):
            self.db.execute("SELECT length(content) FROM large WHERE id = ?", (random.randint(1, LARGE_ROWS),)).fetchall()

    def scan_large(self) -> None:
        self.db.execute("SELECT sum(length(content)) FROM large").fetchall()

    def scan_on_eight(self) -> None:
        clients = [Client(self._kind, self._connect) for _ in range(8)]
        with ThreadPoolExecutor(len(clients)) as threads:
            list(threads.map(Client.scan_large, clients))

    def insert(self) -> None:
        self._added += self._insert("").rowcount

    def save(self) -> None:
        self._added += len(self._insert(" RETURNING id").fetchall())

    def order(self) -> None:
        self.db.execute(self._begin)
        self.db.execute(f"UPDATE items SET sold = sold + 1 WHERE id = {self._mark}", (self._read(),))
        self.save()
        self.db.execute("COMMIT")

    def basket(self, look_ups: int = 1) -> None:
        """Reads items under the write lock, and changes none."""
        self.db.execute(self._begin)
        for _ in range(look_ups):
            self._read()
        self.insert()
        self.db.execute("COMMIT")

    def basket_of_5(self) -> None:
        self.basket(5)

    def basket_of_50(self) -> None:
        self.basket(50)

    def mix(self) -> None:
        (self.order if random.random() < 0.1 else self.page)()

    def _insert(self, ending: str) -> Any:
        return self.db.execute(f"INSERT INTO orders(item, note) VALUES({self._mark}, 'thanks'){ending}", (random.randrange(ROWS),))

    def _read(self) -> int:
        item = random.randrange(ROWS)
        if (found := self.db.execute(f"SELECT * FROM items WHERE id = {self._mark}", (item,)).fetchall()[0][0]) != item:
            raise ValueError(f"item {item} expected, found {found}")
        return item


class Machine:
    def __init__(self, kind: str, number: int, hosts: list[str]) -> None:
        if kind == "postgres":
            settings = f"host={hosts[0]} port=5432 user=app dbname=postgres gssencmode=disable sslmode={'disable' if number == 1 else 'require'}"
            connect = partial(import_module("psycopg").connect, settings, autocommit=True)
        else:
            path = "file.db" if kind == "file" else self._start_node(kind, number, hosts)
            connect = partial(sqlite3.connect, path, isolation_level=None, timeout=TIMEOUT, check_same_thread=False)
        self._clients = [Client(kind, connect) for _ in range(THREADS_MAX)]
        self._connected = 0
        self._workers = [fork(Client(kind, connect)) for _ in range(WORKERS)]

    def fill(self) -> None:
        self._clients[0].fill()

    def orders(self) -> int:
        return self._clients[0].db.execute("SELECT count(*) FROM orders").fetchall()[0][0]

    def leader(self) -> str | None:
        leader = self._node.leader()
        return leader and leader.address

    def voters(self) -> int:
        return sum(member.role == "voter" for member in self._node.members())

    def worker_peak_mib(self) -> float:
        statuses = [Path(f"/proc/{child.pid}/status").read_text() for child in multiprocessing.active_children()]
        return max(int(text.split("VmHWM:")[1].split()[0]) for text in statuses) / 1024

    def read_and_end(self, seconds: float, is_clean: bool) -> None:
        """A frozen process is as silent as a machine that is switched off."""
        self.in_workers("paced_page", 1, seconds)
        if is_clean:
            self._node.stop()
        else:
            print("null", flush=True)
            os.killpg(0, signal.SIGSTOP)

    def in_workers(self, request: str, count: int, seconds: float) -> list[Result]:
        for worker in self._workers[:count]:
            worker.send((request, seconds))
        return [worker.recv() for worker in self._workers[:count]]

    def in_threads(self, request: str, count: int, seconds: float) -> list[Result]:
        # One by one, in the warm-up: on a slow machine, so many TLS handshakes at once can time out.
        for client in self._clients[self._connected : count]:
            client.reach_leader()
            self._connected += 1
        with ThreadPoolExecutor(THREADS_MAX) as threads:
            return list(threads.map(lambda client: client.repeat(request, seconds), self._clients[:count]))

    def _start_node(self, kind: str, number: int, hosts: list[str]) -> str:
        peers, files = [f"{host}:{PORT}" for host in hosts], {"cert": f"certs/{number}.crt", "key": f"certs/{number}.key"}
        reads = {"reads": READS[kind]} if kind in READS else {}
        self._node = import_module("dqlite_embed").Node(f"data{number}", address=peers[number - 1], peers=peers, **files, **reads)
        self._node.wait_until_ready(TIMEOUT)
        return self._node.database("app", **OPTIONS[kind])


def fork(client: Client) -> Connection:
    near, far = multiprocessing.Pipe()

    def work() -> None:
        while True:
            far.send(client.repeat(*far.recv()))

    multiprocessing.get_context("fork").Process(target=work, daemon=True).start()
    far.close()
    return near


def main() -> None:
    # So that one signal ends the workers too.
    os.setpgrp()
    machine = Machine(sys.argv[1], int(sys.argv[2]), sys.argv[3:])
    print("ready", flush=True)
    for method, *arguments in map(json.loads, sys.stdin):
        print(json.dumps(getattr(machine, method)(*arguments)), flush=True)


if __name__ == "__main__":
    main()
