"""Installs the Python packages that checks need, into target/tools."""

import fcntl
import os
import subprocess
import sys
from pathlib import Path

ROOT = Path(__file__).resolve().parent.parent
TARGET = ROOT / os.environ.get("CARGO_TARGET_DIR", "target")


def install(packages: list[str]) -> Path:
    """Takes `NAME==VERSION`. Returns the folder of their programs, which lacks them if the installation fails."""
    venv = TARGET / "tools" / "-".join(packages).replace("==", "-")
    complete = venv / "complete"
    venv.parent.mkdir(parents=True, exist_ok=True)
    with open(f"{venv}.lock", "w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not complete.exists():
            create = [sys.executable, "-m", "venv", "--clear", str(venv)]
            fill = [str(venv / "bin/pip"), "install", "--quiet", "--disable-pip-version-check", "--no-compile", *packages]
            if subprocess.call(create) == 0 and subprocess.call(fill) == 0:
                complete.touch()
    return venv / "bin"
