"""The files of one build: its library, its server and its Python package."""

import os
import subprocess
from pathlib import Path

from harness import ROOT, Failure, NodeProgram

# Thread pools would otherwise follow the machine's processors. With this latency a busy machine causes no election.
SETTINGS = {"LIBDQLITE_SQL_WORKERS": "2", "GOMAXPROCS": "2", "LIBDQLITE_NETWORK_LATENCY_MS": "1000"}


class Build:
    def __init__(self, libraries, program, site):
        self.libraries, self._program = libraries, program
        for path in libraries / "libdqlite.so.0", program, site / "dqlite_embed/libdqliteembed.so":
            if not path.exists():
                raise Failure(f"{path} does not exist: build it first")
        # Nothing else is inherited, since the machine may have credentials and a proxy.
        self._environment = {"PATH": os.environ["PATH"], "LD_LIBRARY_PATH": str(libraries), "PYTHONPATH": str(site), "PYTHONDONTWRITEBYTECODE": "1"}

    def server(self, folder):
        return NodeProgram([self._program], {**self._environment, **SETTINGS}, folder)


def of_checkout(dist, program, scratch):
    """What `make all programs` has built, with the checkout's Python package."""
    package = scratch / "dqlite_embed"
    package.mkdir(parents=True)
    for path in [*(ROOT / "bindings/python/dqlite_embed").glob("*.py"), dist / "libdqliteembed.so"]:
        (package / path.name).symlink_to(path)
    return Build(dist, program, scratch)


def find(name, scratch):
    """`name` is an installation with bin/, lib/ and python/, a folder such as dist/test, or a commit."""
    folder = Path(name).resolve() if os.path.isdir(name) else build_commit(name)
    if (folder / "bin").is_dir():
        return Build(folder / "lib", folder / "bin/dqlite-node", folder / "python")
    if (folder / "python").is_dir():
        return Build(folder, folder / "dqlite-node", folder / "python")
    return of_checkout(folder, folder / "dqlite-node", scratch)


def build_commit(name):
    if subprocess.run(["git", "cat-file", "-e", f"{name}^{{commit}}"], cwd=ROOT, capture_output=True, check=False).returncode:
        raise Failure(f"{name} is neither a folder nor a commit that git has")
    tool = ROOT / "tools/build-commit"
    done = subprocess.run(["flock", tool, tool, name, "python"], stdout=subprocess.PIPE, text=True, check=False)
    if done.returncode:
        raise Failure(f"commit {name} cannot be built")
    return Path(done.stdout.strip())
