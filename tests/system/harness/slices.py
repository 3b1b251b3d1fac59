"""Selections from the soak: the slice that one commit runs, and one variant of each function."""

import random
from collections.abc import Iterable, Mapping
from fnmatch import fnmatchcase

from .tools import ROOT
from .waiting import Failure

SHORT_SOAK = ROOT / "tests/system/short-soak.txt"


def durations(names: Iterable[str], table: str) -> dict[str, int]:
    """The seconds of those scenarios that the table lists, in lines of the form `SECONDS PATTERN`. The first match counts."""
    unmatched, found = sorted(names), {}
    for seconds, pattern in _rows(table):
        matches = {name: seconds for name in unmatched if _matches(name, pattern)}
        if not matches:
            raise Failure(f"{SHORT_SOAK.name}: no scenario of the soak matches {pattern}")
        found.update(matches)
        unmatched = [name for name in unmatched if name not in matches]
    return {name: seconds for name, seconds in found.items() if seconds}


def choose(durations: Mapping[str, int], seconds: int, seed: int) -> dict[str, int]:
    """Random scenarios that together last about so long. The choice does not depend on their order."""
    chosen: dict[str, int] = {}
    for name in random.Random(seed).sample(sorted(durations), len(durations)):
        if sum(chosen.values()) >= seconds:
            break
        chosen[name] = durations[name]
    return chosen


def one_variant_each(is_soak_only: Mapping[str, bool], table: str, seed: int) -> set[str]:
    """One of these scenarios for each function. The choice for a function does not depend on the other functions.

    It is among the variants that only the soak runs, if there are any, and that match the fewest of the table's lines with 0 seconds.
    """
    avoided = [pattern for seconds, pattern in _rows(table) if not seconds]
    functions: dict[str, dict[tuple[bool, int], list[str]]] = {}
    for name in sorted(is_soak_only):
        rank = not is_soak_only[name], sum(_matches(name, pattern) for pattern in avoided)
        functions.setdefault(name.partition("[")[0], {}).setdefault(rank, []).append(name)
    return {random.Random(f"{seed} {function}").choice(ranked[min(ranked)]) for function, ranked in functions.items()}


def _rows(table: str) -> list[tuple[int, str]]:
    lines = [line.split() for line in table.splitlines() if line and not line.startswith("#")]
    return [(int(seconds), pattern) for seconds, pattern in lines]


def _matches(name: str, pattern: str) -> bool:
    return fnmatchcase(name, f"tests/system/{pattern}")
