"""What the programs of `benches/run hosts` have in common."""

from __future__ import annotations

from dataclasses import dataclass
from pathlib import Path
from typing import Protocol

from harness import Failure


@dataclass(frozen=True)
class Turn:
    seconds: float
    # The seconds of each operation, from its first attempt.
    latencies: list[float]
    # None if the host hides them.
    retries: int | None = None


class Host(Protocol):
    """A program that runs on one build."""

    pids: list[int]

    def run(self, load: str, size: int) -> Turn: ...

    def verify(self) -> None:
        """Fails unless the host has what was written."""


def require_library(pid: int, file: str) -> None:
    """The loader would fall back to Debian's library in silence. Compares inodes, since the process may have another root."""
    inodes = {int(line.split()[4]) for line in Path(f"/proc/{pid}/maps").read_text().splitlines() if "/libdqlite.so" in line}
    if inodes != {Path(file).stat().st_ino}:
        raise Failure(f"process {pid} does not run on {file}")
