"""Tests that this machine cannot run."""

import subprocess

from .tools import ROOT


def skip(what: str, reason: str) -> None:
    """Reports a skipped test through `tools/skip`. Ends the script with a failure if CI does not accept the skip."""
    if subprocess.run([ROOT / "tools/skip", what, reason], check=False).returncode:
        raise SystemExit(1)
