"""Slow or stalled storage, for nodes of this library and of the C libraries alike."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

SOURCE = Path(__file__).with_suffix(".c")


def variables(shim: Path, flag: Path, seconds: float = 3600, one_in: int = 1, seed: int = 0) -> dict[str, str]:
    """For a process in which one sync in `one_in` takes `seconds`, or until `flag` is gone. `shim` is compiled from SOURCE."""
    values = {"LD_PRELOAD": shim, "SLOW_SYNCS": flag, "SLOW_SYNCS_MS": round(seconds * 1000), "SLOW_SYNCS_ONE_IN": one_in, "SLOW_SYNCS_SEED": seed}
    return {name: str(value) for name, value in values.items()}


@contextmanager
def slowed(flag: Path) -> Iterator[None]:
    flag.touch()
    try:
        yield
    finally:
        flag.unlink()
