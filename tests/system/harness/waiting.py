"""Failures, and waiting for a condition."""

import time
from collections.abc import Callable
from typing import TypeVar

T = TypeVar("T")

# The limit of every wait, in seconds. It is generous because tests share the machine with compilers.
TIMEOUT = 60.0


class Failure(Exception):
    """A node or a program did not do what was expected."""

    # That of a failure response, if there was one.
    code = 0


class Unavailable(Failure):
    """A node is unreachable or is not the leader. Another try may succeed."""


class Missing(Exception):
    """The machine lacks a tool or a permission. This skips a scenario, under the rule of `tools/skip`."""


def until(what: str, attempt: Callable[[], T], seconds: float = TIMEOUT) -> T:
    """Repeats `attempt` while it returns False or raises `Unavailable`. Returns its result."""
    deadline, reason = time.monotonic() + seconds, ""
    while time.monotonic() < deadline:
        try:
            result = attempt()
            if result is not False:
                return result
        except Unavailable as error:
            reason = f": {error}"
        time.sleep(0.01)
    raise Failure(f"waited {seconds:g} s for {what}{reason}")
