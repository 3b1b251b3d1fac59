"""Finds the statements before which both sides must flush their full-text indexes.

A statement that was compiled for an older schema opens its statement journal before SQLite notices, and FTS writes its pending terms
then. The twins keep no statements, so their indexes would have other segments. A savepoint has the same effect on both sides.
"""

from __future__ import annotations

from pair import WRITES
from script import Step

FLUSH = ("SAVEPOINT flush", "RELEASE flush")


class Flushes:
    def __init__(self) -> None:
        self._has_fts = False
        # Writes that were sent since the last change of the schema, and before it.
        self._current: set[tuple[int, str]] = set()
        self._outdated: set[tuple[int, str]] = set()

    def record(self, step: Step) -> None:
        self._has_fts |= "USING fts" in step.sql
        self._current.update((step.connection, sql) for sql in step.statements if WRITES.match(sql))
        if changes_schema(step):
            self._outdated |= self._current
            self._current = set()

    def is_needed(self, step: Step) -> bool:
        outdates_itself = len(step.statements) > 1 and changes_schema(step)
        return self._has_fts and (outdates_itself or any((step.connection, sql) in self._outdated for sql in step.statements))


def changes_schema(step: Step) -> bool:
    return any(sql.startswith(("CREATE", "DROP", "ALTER", "VACUUM", "ANALYZE")) for sql in step.statements)
