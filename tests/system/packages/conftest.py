import os
import shutil
import subprocess
from pathlib import Path

import pytest
from harness import ROOT, Cluster, Missing
from packages.systems import System


def pytest_addoption(parser):
    """Each needs an explicit default, for runs that load this file after the command line is parsed."""
    group = parser.getgroup("dqlite")
    group.addoption("--packages", default=None, metavar="DIR", help="the folder that `make deb` filled; without it, the build under test is packaged")
    group.addoption("--earlier-packages", default=None, metavar="DIR", help="the packages of an earlier release")
    group.addoption("--release-files", default=None, metavar="DIR", help="the folder that `make dist` filled")


def provide(tool, argument):
    done = subprocess.run([ROOT / "tools" / tool, argument], capture_output=True, text=True, check=False)
    if done.returncode:
        raise Missing((done.stdout + done.stderr).strip().rpartition("\n")[2])
    return done.stdout.strip()


@pytest.fixture(scope="session")
def packages(pytestconfig, request, online, build_folder):
    """The files of the packages under test."""
    folder = Path(pytestconfig.option.packages or build_folder / "packages").resolve()
    if not pytestconfig.option.packages:
        dist, program_path = map(request.getfixturevalue, ("dist", "program_path"))
        command = [ROOT / "tools/package", folder, dist, program_path, dist / "libdqlitevfs.so"]
        with online():
            provide("deps", "deb")
            # All workers would build in one folder.
            subprocess.run(["flock", command[0], *command], env={**os.environ, "DQLITE_TEST_LINTIAN": "strict", "DEB_BUILD_OPTIONS": ""}, check=True)
    return sorted(folder.glob("*.deb"))


@pytest.fixture
def system(suite, online, folder):
    """A copy of that release of Debian. Needs root."""
    with online():
        subprocess.run(["cp", "-a", "--reflink=auto", provide("debian-system", suite), folder / suite], check=True)
    yield System(suite, folder / suite, online)
    shutil.rmtree(folder / suite)


@pytest.fixture
def cluster(system, folder):
    """It has no default host, and ends before the system is deleted."""
    with Cluster(None, folder=folder) as made:
        yield made
