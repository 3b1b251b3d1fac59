import os
import platform
import shutil
import subprocess
from pathlib import Path

import pytest
from harness import ROOT, Missing
from harness.waiting import TIMEOUT

CPUS = {"amd64": "x86_64", "arm64": "aarch64"}


def pytest_addoption(parser):
    """Each needs an explicit default, for runs that load this file after the command line is parsed."""
    group = parser.getgroup("dqlite")
    group.addoption("--musl", default="dist/dev/musl", metavar="DIR", help="the folder that `make static-musl` filled")
    group.addoption("--musl-arch", default=None, choices=list(CPUS), help="its architecture, if it is not the machine's")


class StaticBuild:
    """Another architecture than the machine's runs under qemu."""

    def __init__(self, dist, arch, folder):
        self.dist, self.cpu, self._folder = dist, CPUS[arch], folder
        self.emulator = [] if platform.machine() == self.cpu else [shutil.which(f"qemu-{self.cpu}-static")]
        self._compiler = ROOT / os.environ.get("CARGO_TARGET_DIR", "target") / "musl" / arch / "cc"

    def flags(self, name="dqlite"):
        """Those of the pkg-config files."""
        environment = {**os.environ, "PKG_CONFIG_LIBDIR": f"{self.dist}/pkgconfig:{self.dist}/sqlite", "PKG_CONFIG_PATH": ""}
        return subprocess.check_output(["pkg-config", "--static", "--cflags", "--libs", name, "sqlite3"], env=environment, text=True).split()

    def compile(self, source, *flags):
        """Returns the command that runs the program."""
        program = self._folder / source.stem
        subprocess.run([self._compiler, "-static", "-Wall", "-Wextra", "-Werror", "-o", program, source, *flags], timeout=5 * TIMEOUT, check=True)
        return [*self.emulator, str(program)]


@pytest.fixture
def musl(pytestconfig, folder):
    dist = Path(pytestconfig.option.musl).resolve()
    if not (dist / "dqlite-node").exists():
        raise Missing(f"`make static-musl` has not filled {dist}")
    arch = pytestconfig.option.musl_arch or subprocess.check_output([ROOT / "tools/architectures", "--machine"], text=True).strip()
    return StaticBuild(dist, arch, folder)
