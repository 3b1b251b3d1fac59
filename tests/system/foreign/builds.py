"""A library of another architecture as a host for nodes."""

import os
import subprocess
from pathlib import Path

from harness import ROOT


class Foreign:
    """This library in `built`, or the C library of a Debian `release`, on the packages of another architecture."""

    def __init__(self, arch, built, release=None):
        self.arch, self.built = arch, Path(built).resolve()
        fetch = [ROOT / "tools/fetch-c-library", f"{release}-{arch}"] if release else [ROOT / "tools/cross", arch]
        self.run = subprocess.check_output(fetch, text=True).strip() + "/run"
        self.environment = {**os.environ, "OVERRIDE": "" if release else str(self.built)}
        self._host = self.built / ("host-with-aio" if release else "host")

    def launch(self, node, address, options, environment, wrapper):
        node.directory.mkdir(exist_ok=True)
        node.launch([*wrapper, self.run, self._host, str(node.id), address, node.directory, *options], {**self.environment, **environment})

    def is_ready(self, node):
        return node.says_ready()

    def options_to_join(self, members):
        return None
