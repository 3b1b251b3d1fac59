"""What a life is, and one run of it."""

from __future__ import annotations

import subprocess
from collections.abc import Callable
from contextlib import closing
from dataclasses import dataclass
from pathlib import Path

from harness import Failure
from harness.namespaces import NetworkNamespace

from comparison.builds import Build
from comparison.probes import warnings

USUAL, FACTOR = "usual", 10
# Every run has these results.
LOAD, END, WARNINGS = "load", "end of the life", "warnings"
COMPLETE = "complete"


@dataclass(frozen=True)
class Count:
    """A cost. It may grow in proportion to the loads in `grows_with`, and not at all with the others."""

    name: str
    grows_with: tuple[str, ...] = ()
    # A difference of at most this is noise.
    margin: float = 0
    # So is one within this factor.
    tolerance: float = 1.25
    # Whether it is the same on any machine, however busy. The quick form has only those.
    repeats: bool = True


@dataclass
class Run:
    """The life adds its counts to `results` as numbers, and its outcomes as texts."""

    build: Build
    load: dict[str, int]
    folder: Path
    is_quick: bool
    results: dict
    warnings_before_stops: list[str] | None = None

    def begin_stops(self):
        """A life with several nodes calls this before it first stops one."""
        self.warnings_before_stops = warnings(self.folder)


@dataclass(frozen=True)
class Life:
    """A size is `usual`, or the name of the load that is ten times the usual one."""

    name: str
    live: Callable[[Run], None]
    usual: dict[str, int]
    counts: tuple[Count, ...]
    quick_sizes: tuple[str, ...]

    def sizes(self, is_quick):
        return self.quick_sizes if is_quick else (USUAL, *self.usual)

    def count(self, name):
        for count in self.counts:
            if count.name == name:
                return count
        raise Failure(f"the life {self.name} has no count '{name}': saved results need the lives that wrote them")

    def run(self, build, size, folder, is_quick):
        """Returns the results. The run has a network namespace to itself, whose counters therefore show its dials."""
        load = {name: usual * (FACTOR if name == size else 1) for name, usual in self.usual.items()}
        results = {LOAD: ", ".join(f"{number} {name}" for name, number in load.items())}
        folder.mkdir()
        run = Run(build, load, folder, is_quick, results)
        with closing(NetworkNamespace.create()) as network, network.entered():
            try:
                self.live(run)
                results[END] = COMPLETE
            except (Failure, OSError, subprocess.TimeoutExpired) as error:
                results[END] = f"failed: {error}"
        if not is_quick:
            return {**results, WARNINGS: warnings(folder, run.warnings_before_stops)}
        varying = {count.name for count in self.counts if not count.repeats}
        return {name: value for name, value in results.items() if name not in varying}
