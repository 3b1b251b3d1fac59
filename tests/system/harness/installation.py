"""The libraries and programs, installed below a temporary prefix."""

import os
import subprocess
import sys
from pathlib import Path

from .node import Library, Node
from .servers import NodeProgram
from .tools import ROOT
from .waiting import TIMEOUT, Failure


class Installation:
    """What `make install` makes of the folder `dist`, and the program `dqlite-node`."""

    def __init__(self, dist: Path, node_program: Path, prefix: Path) -> None:
        for path in (dist / "libdqlite.so.0", dist / "libdqlitevfs.so", node_program):
            if not path.is_file():
                raise Failure(f"{path} does not exist: build it first")
        self.prefix = prefix
        self._environment = {**os.environ, "LD_LIBRARY_PATH": str(prefix / "lib")}
        self._environment.pop("MAKEFLAGS", None)
        # Without cargo, make installs the folder as it is and builds nothing.
        places = [f"PREFIX={prefix}", f"LIBDIR={prefix}/lib", f"INCLUDEDIR={prefix}/include", "DESTDIR="]
        goals = ["install", *(["install-loadable"] if (dist / "libdqliteembed.so").exists() else [])]
        self.run("make", "-C", ROOT, *goals, "CARGO=/nonexistent", f"DIST={dist.resolve()}", *places)
        self.node_program = prefix / "bin/dqlite-node"
        self.node_program.symlink_to(node_program.resolve())
        self.program = NodeProgram([self.node_program], self._environment)
        self.library = Library(str(prefix), prefix.parent)

    def run(self, *command: str | Path, check: bool = True) -> str:
        """Runs a command on the installed libraries. Returns its standard output and standard error."""
        done = subprocess.run(
            command, env=self._environment, stdin=subprocess.DEVNULL, capture_output=True, text=True, timeout=TIMEOUT, check=False
        )
        if check and done.returncode:
            raise Failure(f"{' '.join(map(str, command))} exited with {done.returncode}: {done.stderr.strip()}")
        return done.stdout + done.stderr

    def run_python(self, code: str, check: bool = True) -> str:
        """Runs Python code under `dqlite-run`, with `sqlite3` imported."""
        return self.run(self.prefix / "bin/dqlite-run", sys.executable, "-c", f"import sqlite3\n{code}", check=check)

    def serve(self, directory: Path, address: str, *options: str) -> Node:
        """Starts `dqlite-node --data DIRECTORY OPTIONS`. `address` is where the options or the directory make it listen."""
        return self.program.serve(directory, address, *options)
