"""What a scenario has: a folder, the library, `dqlite-node`, and mounts that no other process sees."""

import os
import shutil
import subprocess
from contextlib import contextmanager

from harness import Failure, NodeProgram


class Skipped(Exception):
    """The machine lacks a tool or a permission."""


def expect(found, wanted, what):
    if found != wanted:
        raise Failure(f"{what}: {wanted!r} expected, found {found!r}")


def require(*programs):
    for program in programs:
        if not shutil.which(program):
            raise Skipped(f"{program} not found")


@contextmanager
def private_mounts(command):
    """Runs a `mount` command in a new mount namespace. Yields the wrapper that enters it, and the path of its root."""
    require("unshare", "nsenter")
    is_root = os.geteuid() == 0
    unshare = ["unshare", "--mount", *([] if is_root else ["--map-root-user"]), "sh", "-c", f"{command} && echo mounted && exec cat"]
    with subprocess.Popen(unshare, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True) as holder:
        if (said := holder.stdout.readline().strip()) != "mounted":
            raise Skipped(said)
        user = [] if is_root else ["--user", "--preserve-credentials"]
        yield ["nsenter", "--target", str(holder.pid), "--mount", *user], f"/proc/{holder.pid}/root"


class Scene:
    def __init__(self, folder, dist, program, library):
        folder.mkdir()
        self.folder, self.library = folder, library
        environment = {name: value for name, value in os.environ.items() if not name.startswith(("DQLITE_", "LIBDQLITE_"))}
        self.program = NodeProgram([program], {**environment, "LD_LIBRARY_PATH": str(dist)})

    def serve(self, data, address, *options, wrapper=(), **variables):
        """Starts `dqlite-node`. Its log is `node.log` in the scenario's folder."""
        return self.program.serve(data, address, "--address", address, *options, environment=variables, wrapper=wrapper, log_name=self.folder / "node")
