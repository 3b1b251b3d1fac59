"""The Rust programs that benchmarks use beside the nodes."""

import functools
import os
import subprocess
from pathlib import Path

from .tools import ROOT, TARGET
from .waiting import Failure

# The package and the profile of each.
EXAMPLES = {"load": ("dqlite-lib", "load"), "relay": ("dqlite-lib", "load"), "steps": ("dqlite-embed", "program"), "writers": ("dqlite-wire", "program")}


@functools.cache
def example(name: str) -> Path:
    """Builds the program, unless DQLITE_BENCH_PROGRAMS names a folder to take it from."""
    if folder := os.environ.get("DQLITE_BENCH_PROGRAMS"):
        if not Path(folder, name).is_file():
            raise Failure(f"DQLITE_BENCH_PROGRAMS: {folder} has no {name}")
        return Path(folder, name).resolve()
    package, profile = EXAMPLES[name]
    subprocess.run(["cargo", "build", "--locked", "--quiet", "-p", package, "--profile", profile, "--example", name], cwd=ROOT, check=True)
    return TARGET / profile / "examples" / name
