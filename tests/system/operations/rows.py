"""An application that keeps writing, and knows which of its rows were acknowledged."""

from __future__ import annotations

import itertools
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager

from harness import Failure, NodeProgram, retry, until

PAUSE_SECONDS = 0.2


class Rows:
    """`servers` returns the `--servers` of the present cluster."""

    def __init__(self, commands: NodeProgram, servers: Callable[[], str]) -> None:
        self._commands, self._servers = commands, servers
        self._numbers = itertools.count()
        self._acknowledged: set[int] = set()
        self._writing = threading.RLock()

    def create_table(self) -> None:
        until("the table", lambda: self._sql("CREATE TABLE IF NOT EXISTS t(a INTEGER PRIMARY KEY)") is not None)

    @contextmanager
    def written_in_background(self) -> Iterator[None]:
        self.create_table()
        done = threading.Event()

        def write() -> None:
            while not done.wait(PAUSE_SECONDS):
                try:
                    self._write()
                except Failure:
                    continue

        writer = threading.Thread(target=write)
        writer.start()
        try:
            yield
        finally:
            done.set()
            writer.join()

    @contextmanager
    def paused(self) -> Iterator[None]:
        with self._writing:
            yield

    def acknowledged(self) -> frozenset[int]:
        return frozenset(self._acknowledged.copy())

    def go_back_to(self, rows: frozenset[int]) -> None:
        """After a restore or a recovery, only these rows are owed."""
        self._acknowledged = set(rows)

    def read(self) -> frozenset[int]:
        return frozenset(map(int, retry("a read", lambda: self._sql("SELECT a FROM t")).split()[1:]))

    def check(self) -> None:
        """Waits for a write, then looks for every acknowledged row."""
        retry("a write", self._write)
        owed = self.acknowledged()
        if lost := owed - self.read():
            raise Failure(f"{len(lost)} acknowledged rows are lost: {sorted(lost)[:10]}")

    def _write(self) -> None:
        with self._writing:
            number = next(self._numbers)
            self._sql(f"INSERT INTO t VALUES({number})")
            self._acknowledged.add(number)

    def _sql(self, statement: str) -> str:
        return self._commands.attempt("sql", "--servers", self._servers(), "--timeout", "1", "--format", "csv", "app", statement)
