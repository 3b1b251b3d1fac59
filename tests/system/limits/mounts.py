"""Mounts that only one node sees. They need no root."""

import os
import subprocess
from contextlib import contextmanager

from harness import Missing, require


@contextmanager
def private_mounts(command):
    """Runs a `mount` command in a new mount namespace. Yields the wrapper that enters it."""
    require("unshare", "nsenter")
    is_root = os.geteuid() == 0
    unshare = ["unshare", "--mount", *([] if is_root else ["--map-root-user"]), "sh", "-c", f"{command} && echo mounted && exec cat"]
    with subprocess.Popen(unshare, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True) as holder:
        if (said := holder.stdout.readline().strip()) != "mounted":
            raise Missing(said)
        user = [] if is_root else ["--user", "--preserve-credentials"]
        yield ["nsenter", "--target", str(holder.pid), "--mount", *user]
