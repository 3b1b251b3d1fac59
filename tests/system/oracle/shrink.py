"""Shrinks a failing script by delta debugging."""

from __future__ import annotations

from collections.abc import Callable

from script import Step


def shrink(steps: list[Step], fails: Callable[[list[Step]], bool]) -> list[Step]:
    """A script that still fails, and from which no single step can be dropped."""
    while True:
        shorter = simplify(drop(steps, fails), fails)
        if shorter == steps:
            return steps
        steps = shorter


def drop(steps: list[Step], fails: Callable[[list[Step]], bool]) -> list[Step]:
    size = len(steps)
    while size > 1:
        size = (size + 1) // 2
        for end in range(len(steps), 0, -size):
            if fails(candidate := steps[: max(end - size, 0)] + steps[end:]):
                steps = candidate
    return steps


def simplify(steps: list[Step], fails: Callable[[list[Step]], bool]) -> list[Step]:
    """Prefers single statements, sent as text."""
    for at, step in reversed(list(enumerate(steps))):
        simpler = step._replace(form="text").split()
        if simpler != [step] and fails(candidate := steps[:at] + simpler + steps[at + 1 :]):
            steps = candidate
    return steps
