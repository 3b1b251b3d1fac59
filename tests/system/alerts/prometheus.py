"""The shipped rules, and the programs of Prometheus."""

from __future__ import annotations

import os
import re
import shutil
import subprocess
import sys

from harness import ROOT, skip

RULES = ROOT / "crates/dqlite-node/prometheus/alerts.yml"


def metrics_in_rules() -> set[str]:
    return set(re.findall(r"\bdqlite_\w+", RULES.read_text())) - {"dqlite_manual"}


def command(name: str) -> list[str]:
    """The program on the path, or else Debian's. That is only unpacked, since installing it would start a service."""
    if shutil.which(name):
        return [name]
    folder = ROOT / os.environ.get("CARGO_TARGET_DIR", "target") / "tools/prometheus"
    if not (folder / "run").exists() and subprocess.call([ROOT / "tools/debian-root", "bookworm", folder, "prometheus"]):
        skip("alerts", f"{name} not found, and Debian's package cannot be fetched")
        sys.exit(0)
    return [str(folder / "run"), name]
