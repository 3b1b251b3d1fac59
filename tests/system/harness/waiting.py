"""Failures, and waiting for a condition."""

import time
from collections.abc import Callable
from typing import TypeVar

T = TypeVar("T")

# The limit of every wait, in seconds. It is generous because tests share the machine.
TIMEOUT = 60.0


class Failure(Exception):
    """A node or a program did not do what was expected."""

    # That of a failure response, if there was one.
    code = 0


class Unavailable(Failure):
    """A node is unreachable or is not the leader. Another try may succeed."""


class Missing(Exception):
    """The machine lacks a tool or a permission. This skips a scenario, under the rule of `tools/skip`."""


def until(what: str, condition: Callable[[], T], seconds: float = TIMEOUT) -> T:
    """Waits until `condition` returns a true value, and returns that. None, 0, an empty result and `Unavailable` mean not yet."""
    return repeat(what, condition, bool, seconds)


def retry(what: str, action: Callable[[], T], seconds: float = TIMEOUT) -> T:
    """Repeats `action` while it raises `Unavailable`, and returns its result."""
    result = repeat(what, action, lambda _: True, seconds)
    if result is False:
        raise TypeError(f"{what}: a condition needs `until`, not `retry`")
    return result


def repeat(what: str, attempt: Callable[[], T], is_done: Callable[[T], bool], seconds: float = TIMEOUT) -> T:
    """Repeats `attempt` until it has a result that `is_done` accepts."""
    deadline, reason = time.monotonic() + seconds, ""
    while time.monotonic() < deadline:
        try:
            if is_done(result := attempt()):
                return result
        except Unavailable as error:
            reason = f": {error}"
        time.sleep(0.01)
    raise Failure(f"waited {seconds:g} s for {what}{reason}")
