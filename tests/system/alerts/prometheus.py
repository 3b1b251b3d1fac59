"""The shipped rules, and the programs of Prometheus."""

from __future__ import annotations

import fcntl
import re
import shutil
import subprocess

from harness import ROOT, Missing
from harness.tools import TARGET

RULES = ROOT / "crates/dqlite-node/prometheus/alerts.yml"


def metrics_in_rules() -> set[str]:
    return set(re.findall(r"\bdqlite_\w+", RULES.read_text())) - {"dqlite_manual"}


def command(name: str) -> list[str]:
    """The program on the path, or else Debian's. That is only unpacked, since installing it would start a service."""
    if shutil.which(name):
        return [name]
    folder = TARGET / "tools/prometheus"
    with open(f"{folder}.lock", "w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not (folder / "run").exists() and subprocess.call([ROOT / "tools/debian-root", "bookworm", folder, "prometheus"]):
            raise Missing(f"{name} not found, and Debian's package cannot be fetched")
    return [str(folder / "run"), name]
