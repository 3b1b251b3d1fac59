"""The part of the soak that one commit runs."""

import random
from collections.abc import Iterable, Mapping
from fnmatch import fnmatchcase

from .tools import ROOT
from .waiting import Failure

SHORT_SOAK = ROOT / "tests/system/short-soak.txt"


def durations(names: Iterable[str], table: str) -> dict[str, int]:
    """The seconds of those scenarios that the table lists, in lines of the form `SECONDS PATTERN`. The first match counts."""
    unmatched, found = sorted(names), {}
    for seconds, pattern in (line.split() for line in table.splitlines() if line and not line.startswith("#")):
        matches = {name: int(seconds) for name in unmatched if fnmatchcase(name, f"tests/system/{pattern}")}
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
