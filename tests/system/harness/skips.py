"""Tests that this machine cannot run."""

import shutil
import subprocess

from .tools import ROOT
from .waiting import Missing


def require(*programs: str) -> None:
    """Skips the scenario unless these programs are installed."""
    for program in programs:
        if not shutil.which(program):
            raise Missing(f"{program} not found")


def skip(what: str, reason: str) -> None:
    """Reports a skipped test through `tools/skip`. Ends the script with a failure if CI does not accept the skip."""
    if subprocess.run([ROOT / "tools/skip", what, reason], check=False).returncode:
        raise SystemExit(1)
