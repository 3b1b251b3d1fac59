"""Installs Node.js and the npm packages that checks need, into target/tools."""

from __future__ import annotations

import fcntl
import hashlib
import os
import shutil
import subprocess
from collections.abc import Callable
from pathlib import Path

from python_packages import TARGET

OLDEST = (26, 0)
INSTALLED = "26.10.0"


def search_path() -> str | None:
    """A PATH with npm and a recent Node.js: the machine's, or else one that micromamba installs. None if there is neither."""
    if shutil.which("node") and shutil.which("npm"):
        version = subprocess.check_output(["node", "--version"], text=True)
        if tuple(map(int, version[1:].split(".")[:2])) >= OLDEST:
            return os.environ["PATH"]
    prefix = TARGET / f"tools/nodejs-{INSTALLED}"
    create = ["micromamba", "create", "--quiet", "--yes", f"--prefix={prefix}", "--override-channels", "--channel=conda-forge", f"nodejs={INSTALLED}"]
    is_there = _once(prefix, lambda: bool(shutil.which("micromamba")) and subprocess.call(create) == 0)
    return f"{prefix}/bin:{os.environ['PATH']}" if is_there else None


def install(project: Path) -> Path:
    """Installs what the project's lock file names. Returns the folder `node_modules`, which is missing if that fails."""
    digest = hashlib.sha256((project / "package-lock.json").read_bytes()).hexdigest()
    folder, path = TARGET / f"tools/npm-{project.name}-{digest[:12]}", search_path()

    def fill() -> bool:
        folder.mkdir()
        for name in ("package.json", "package-lock.json"):
            shutil.copy(project / name, folder)
        command = ["npm", "ci", "--include=dev", "--ignore-scripts", "--no-audit", "--no-fund", "--loglevel=error"]
        return path is not None and subprocess.call(command, cwd=folder, env={**os.environ, "PATH": path}, stdout=subprocess.DEVNULL) == 0

    _once(folder, fill)
    return folder / "node_modules"


def _once(folder: Path, create: Callable[[], bool]) -> bool:
    """Creates the folder unless an earlier or concurrent run has. Returns whether it is complete."""
    complete = folder / "complete"
    folder.parent.mkdir(parents=True, exist_ok=True)
    with open(f"{folder}.lock", "w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not complete.exists():
            shutil.rmtree(folder, ignore_errors=True)
            if create():
                complete.touch()
            else:
                shutil.rmtree(folder, ignore_errors=True)
        return complete.exists()
