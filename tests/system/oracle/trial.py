"""One run of a script on a new database: orders the steps around the write lock, then checks what is left.

The twins tell who has the lock, so the order never depends on time. A connection that needs the lock pauses until it is free.
The request of one such connection waits in the node's queue: before it starts, or in the middle of its text.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Sequence
from contextlib import closing
from itertools import takewhile

from compare import Mismatch
from harness import until
from pair import OPENING, WRITES, Pair
from plain import Plain
from remote import Remote
from script import Step

BUSY = 5
INSPECTOR, LAST_WRITER = -1, -2


class Trial:
    def __init__(self, remote: Callable[[], Remote], plain: Callable[[], Plain], writers_queue: bool) -> None:
        self._remote, self._plain, self._writers_queue = remote, plain, writers_queue
        self._pairs: dict[int, Pair] = {}
        self._queued: Step | None = None
        self.counts: Counter[str] = Counter()

    def close(self) -> None:
        while self._pairs:
            self._pairs.popitem()[1].close()

    def run(self, steps: Sequence[Step]) -> None:
        """Raises `Mismatch` at the first difference."""
        rest = list(steps)
        while rest or self._holder() is not None:
            if not self._take_next(rest):
                self._take(Step(self._holder(), "exec", "text", ("ROLLBACK",)))
        for pair in self._pairs.values():
            self._compare_content(pair, "temp")
            pair.ask("ROLLBACK", "exec")
        inspector = self._pair(INSPECTOR)
        self._compare_content(inspector, "main")
        self._check_integrity(inspector)
        if (result := self._pair(LAST_WRITER).ask("CREATE TABLE last_write AS SELECT 1", "exec")).code:
            raise Mismatch("last write", result.message)

    def _pair(self, number: int) -> Pair:
        if number not in self._pairs:
            self._pairs[number] = Pair(number, self._remote(), self._plain(), self.counts)
        return self._pairs[number]

    def _holder(self) -> int | None:
        return next((number for number, pair in self._pairs.items() if pair.may_have_lock()), None)

    def _take_next(self, rest: list[Step]) -> bool:
        """Takes, queues or splits the first step that need not pause. Returns whether there was one."""
        holder, paused = self._holder(), {self._queued.connection} if self._queued else set()
        for at, step in enumerate(rest):
            if step.connection in paused:
                continue
            pair, is_locked_out = self._pair(step.connection), holder not in (None, step.connection)
            may_queue = is_locked_out and self._writers_queue and not self._queued and self._pairs[holder].has_lock()
            head, tail = step.split_after(len(list(takewhile(OPENING.match, step.statements))) + 1)
            if may_queue and step.statements and pair.try_to_queue(head):
                self._queued, rest[at : at + 1] = head, tail
            elif len(step.statements) > 1 and (is_locked_out or self._may_conflict(pair)):
                # One reply would not tell which statement met another connection.
                rest[at : at + 1] = step.split()
            elif not (is_locked_out and WRITES.match(step.sql)):
                self._take(rest.pop(at))
            else:
                paused.add(step.connection)
                continue
            return True
        return False

    def _may_conflict(self, pair: Pair) -> bool:
        may_be_reserved = self.counts["refused"] and any(other.in_transaction() for other in self._pairs.values() if other is not pair)
        return bool(self._queued or pair.is_overtaken() or may_be_reserved)

    def _take(self, step: Step) -> None:
        closes_holder = step.action == "close" and self._holder() == step.connection
        if step.action == "close":
            self._pairs.pop(step.connection).close()
        else:
            self._apply(Pair.run, step)
        if self._queued and self._holder() is None:
            queued, self._queued = self._queued, None
            self._apply(Pair.finish, queued)
        if closes_holder and self._holder() is None:
            with closing(self._remote()) as remote:
                until("a closed connection's lock", lambda: remote.run(Step(INSPECTOR, "exec", "text", ("BEGIN IMMEDIATE", "ROLLBACK"))).code != BUSY)

    def _apply(self, method: Callable[[Pair, Step], None], step: Step) -> None:
        pair = self._pairs[step.connection]
        commits = pair.commits()
        method(pair, step)
        for other in self._pairs.values():
            if other is not pair and pair.commits() != commits:
                other.overtake()

    def _compare_content(self, pair: Pair, schema: str) -> None:
        for kind, name, _ in pair.ask(f"SELECT type, name, sql FROM {schema}.sqlite_master ORDER BY name").rows:
            if kind == "table":
                pair.ask(f"SELECT * FROM {schema}.{name}")

    def _check_integrity(self, pair: Pair) -> None:
        pair.ask("PRAGMA foreign_key_check")
        results = [pair.ask("PRAGMA integrity_check")]
        for name, is_rtree in pair.ask("SELECT name, sql LIKE '%rtree%' FROM sqlite_master WHERE sql LIKE 'CREATE VIRTUAL%'").rows:
            results.append(pair.ask(f"SELECT rtreecheck('{name}')" if is_rtree else f"INSERT INTO {name}({name}) VALUES('integrity-check')"))
        for result in results:
            if result.code or result.rows not in ([], [("ok",)]):
                raise Mismatch("damage on both sides", str(result))
