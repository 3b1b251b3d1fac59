"""Scripts: the steps that connections take, their results, and their text form."""

from __future__ import annotations

import ast
from collections.abc import Sequence
from typing import NamedTuple

from harness import Value


class Step(NamedTuple):
    """One request. Any sequence of steps is a valid script, so shrinking may drop any of them."""

    connection: int
    # exec; query; peek: a query that is interrupted after its first message; prepare: without running; close.
    action: str
    # text; kept: a prepared statement that the connection keeps; once: one that it finalizes afterwards.
    form: str = "text"
    # Several only in an exec of text.
    statements: tuple[str, ...] = ()
    parameters: tuple[Value, ...] = ()

    @property
    def sql(self) -> str:
        return "; ".join(self.statements)

    def split(self) -> list[Step]:
        """A step for each statement, with its share of the parameters."""
        steps, rest = [], self.parameters
        for sql in self.statements:
            count = sql.count("?")
            steps.append(self._replace(statements=(sql,), parameters=rest[:count]))
            rest = rest[count:]
        return steps

    def split_after(self, count: int) -> tuple[Step, list[Step]]:
        """The first statements as one step, and a step for each other."""
        steps = self.split()
        parameters = tuple(value for step in steps[:count] for value in step.parameters)
        return self._replace(statements=self.statements[:count], parameters=parameters), steps[count:]


class Result(NamedTuple):
    code: int = 0
    message: str = ""
    columns: Sequence[str] = ()
    rows: Sequence[tuple[Value, ...]] = ()
    # Further rows were not read.
    is_partial: bool = False
    last_insert_id: int | None = None
    rows_affected: int | None = None


def to_text(steps: Sequence[Step]) -> str:
    return "".join(f"{tuple(step)!r}\n" for step in steps)


def from_text(text: str) -> list[Step]:
    return [Step(*ast.literal_eval(line)) for line in text.splitlines() if line.strip() and not line.startswith("#")]
