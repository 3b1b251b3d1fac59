import os
import shutil
import subprocess
import sys
import textwrap
from pathlib import Path

import pytest
from harness import ROOT


@pytest.fixture(scope="session")
def loadable(dist):
    """The library that `make loadable` built."""
    return (dist / "libdqliteembed.so").resolve(strict=True)


@pytest.fixture(scope="session")
def wheel(loadable, program_path, dist, build_folder):
    command = [ROOT / "tools/wheel", "--store", loadable, program_path, dist / "crates.txt", build_folder]
    return Path(subprocess.check_output(command, text=True).strip())


@pytest.fixture(scope="session")
def site(wheel, build_folder):
    """A folder for PYTHONPATH, in which pip has installed the wheel. Its `bin` has dqlite-node."""
    install = [sys.executable, "-m", "pip", "install", "--quiet", "--disable-pip-version-check", "--no-index", "--no-compile"]
    subprocess.run([*install, "--target", build_folder / "site", wheel], check=True)
    return build_folder / "site"


@pytest.fixture
def python(site, folder):
    """Runs code in a new Python that has the package and nothing of the checkout, and returns the ended process."""

    def run(code, *arguments, status=0, wrapper=(), **variables):
        for name in "prelude.py", "agents.py":
            shutil.copy(Path(__file__).with_name(name), folder)
        (folder / "program.py").write_text(f"from prelude import *\n{textwrap.dedent(code)}")
        environment = {"PYTHONPATH": str(site), "PATH": f"{site}/bin:/usr/bin:/bin", "PYTHONDONTWRITEBYTECODE": "1"}
        # A node has threads, and many programs fork beside one.
        environment["PYTHONWARNINGS"] = "ignore:This process:DeprecationWarning"
        command = [*wrapper, os.environ.get("DQLITE_TEST_PYTHON", sys.executable), "program.py", *arguments]
        done = subprocess.run(command, cwd=folder, env=environment | variables, capture_output=True, text=True, timeout=300, check=False)
        assert done.returncode == status, done.stdout + done.stderr
        return done

    return run
