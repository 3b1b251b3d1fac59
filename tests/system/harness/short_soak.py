"""Selections from the soak: its short scenarios, and one variant of each function."""

import random
from collections.abc import Iterable, Mapping
from fnmatch import fnmatchcase

from .tools import ROOT
from .waiting import Failure

TABLE = ROOT / "tests/system/short-soak.txt"


def short(names: Iterable[str], table: str) -> set[str]:
    """The scenarios that the table takes. Its lines have the form `take PATTERN` or `leave PATTERN`, and the first match counts."""
    unmatched, taken = set(names), set[str]()
    for is_taken, pattern in _rows(table):
        matches = {name for name in unmatched if _matches(name, pattern)}
        if not matches:
            raise Failure(f"{TABLE.name}: no scenario of the soak matches {pattern}")
        unmatched -= matches
        if is_taken:
            taken |= matches
    return taken


def one_variant_each(is_soak_only: Mapping[str, bool], table: str, seed: int) -> set[str]:
    """One of these scenarios for each function. The choice for a function does not depend on the other functions.

    It is among the variants that only the soak runs, if there are any, and that match the fewest of the table's lines with `leave`.
    """
    avoided = [pattern for is_taken, pattern in _rows(table) if not is_taken]
    functions: dict[str, dict[tuple[bool, int], list[str]]] = {}
    for name in sorted(is_soak_only):
        rank = not is_soak_only[name], sum(_matches(name, pattern) for pattern in avoided)
        functions.setdefault(name.partition("[")[0], {}).setdefault(rank, []).append(name)
    return {random.Random(f"{seed} {function}").choice(ranked[min(ranked)]) for function, ranked in functions.items()}


def _rows(table: str) -> list[tuple[bool, str]]:
    lines = [line.split() for line in table.splitlines() if line and not line.startswith("#")]
    return [({"take": True, "leave": False}[verb], pattern) for verb, pattern in lines]


def _matches(name: str, pattern: str) -> bool:
    return fnmatchcase(name, f"tests/system/{pattern}")
