"""Compares a result of the node with that of plain SQLite. `pair.py` has the differences that depend on a connection's state."""

from __future__ import annotations

import re
from itertools import zip_longest

from harness import Value
from script import Result, Step


class Mismatch(Exception):
    """The node is wrong. A shrunk script must fail with the same `kind`."""

    def __init__(self, kind: str, detail: str) -> None:
        super().__init__(f"{kind}: {detail}")
        self.kind = kind


def compare(step: Step, found: Result, expected: Result, when: str = "") -> None:
    def fail(kind: str, node: object, plain: object) -> None:
        raise Mismatch(kind + when, f"connection {step.connection}, {step.sql:.300}\n  node:   {node!a:.400}\n  SQLite: {plain!a:.400}")

    if found.code != expected.code:
        fail(f"code {found.code} instead of {expected.code}", found.message, expected.message)
    for field in ("message", "columns", "is_partial", "last_insert_id", "rows_affected"):
        if getattr(found, field) != getattr(expected, field):
            fail(field, getattr(found, field), getattr(expected, field))
    # Tolerated: a failure replaces the rows that the node has not sent yet.
    rows, expected_rows = found.rows, expected.rows[: len(found.rows)] if found.code else expected.rows
    if step.sql.startswith("EXPLAIN") and "opcode" in found.columns:
        rows, expected_rows = list(map(instruction, rows)), list(map(instruction, expected_rows))
    for number, (row, expected_row) in enumerate(zip_longest(rows, expected_rows)):
        # For Python, 1 equals 1.0.
        if row != expected_row or list(map(type, row)) != list(map(type, expected_row)):
            fail("rows", (number, row), (number, expected_row))


def instruction(row: tuple[Value, ...]) -> tuple[Value, ...]:
    """Tolerated: EXPLAIN shows the addresses of virtual tables, and how often the connection has read its schema."""
    if row[1] == "Transaction":
        return row[:5] + row[6:]
    return tuple(re.sub("vtab:[0-9A-F]+", "vtab", value) if isinstance(value, str) else value for value in row)
