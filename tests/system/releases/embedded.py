"""Samples of an embedded node's directory, and the names that embedding offers.

The kind `embedded` has `address` and `databases`, as in samples.py, and these keys:

    stubs    for each stored stub, the arguments of `Node.database` that made it
    metrics  optional: the node keeps this address for its metrics, and a memory budget
    cut_off  optional: the node's peers are gone, so only `stale="forever"` reads

The kind `embedded-waiting` has never reached its peers.
"""

import functools
import json
import os
import subprocess
import sys
import zipfile
from collections.abc import Iterator, Mapping
from pathlib import Path

from harness import ROOT, Failure, Installation, Missing
from harness.tools import node_packages
from releases.samples import Made, Sample


class EmbeddedSample(Sample):
    LOSABLE = "0000000000000002-*"

    def check_opens(self, directory: Path, environment: Mapping[str, str]) -> None:
        """Old and new stubs have all rows. A write survives a kill."""
        for step in ("write", "read"):
            _run(self._installation, self._scratch, "embedded_program", step, str(directory), text=json.dumps(self._info))


def make(installation: Installation, scratch: Path) -> Iterator[Made]:
    directory = scratch / "embedded"
    info = json.loads(_run(installation, scratch, "embedded_program", "create", str(directory)))
    yield "embedded", directory, {"kind": "embedded", "about": "A Python program's node without an address, killed.", **info}


@functools.cache
def path_with_node() -> str:
    """The first call may install Node.js, so it needs the network."""
    if not (path := node_packages.search_path()):
        raise Missing("neither Node.js 26 with npm nor micromamba was found")
    return path


def offered(installation: Installation, scratch: Path) -> set[str]:
    """The names of the SQL functions and of both packages, as lines for a list of interfaces."""
    folder = scratch / "embedding-names"
    folder.mkdir()
    return set(_run(installation, folder, "embedding_names", PATH=path_with_node()).splitlines())


def _run(installation: Installation, folder: Path, module: str, *arguments: str, text: str = "", **variables: str) -> str:
    """Runs a module of this folder in a Python that has the wheel."""
    site = installation.prefix / "python"
    if not site.exists():
        parts = [installation.prefix / "lib/libdqliteembed.so", installation.node_program, ROOT / "LICENSE"]
        with zipfile.ZipFile(installation.run(ROOT / "tools/wheel", "--store", *parts, installation.prefix).strip()) as wheel:
            wheel.extractall(site)
    environment = {**os.environ, "PYTHONPATH": f"{site}:{ROOT}/tests/system", "PYTHONDONTWRITEBYTECODE": "1", **variables}
    command = [sys.executable, "-m", f"releases.{module}", *arguments]
    done = subprocess.run(command, cwd=folder, env=environment, input=text, capture_output=True, text=True, timeout=300, check=False)
    if done.returncode:
        raise Failure(f"{module} {' '.join(arguments)}: {done.stderr}")
    return done.stdout
