"""A copy of the sources, in which a scenario builds as a user or a distribution would."""

import os
import shutil
import subprocess

from harness import ROOT

# The settings of the make, and of the CI, that run the scenarios.
INHERITED = (
    *("MAKE", "MFLAGS", "PROFILE", "DEBUG", "DIST", "ARCH", "PLATFORM", "SQLITE", "RUSTFLAGS"),
    *("CARGO_PROFILE_", "CARGO_TARGET_", "CARGO_BUILD_", "LD_LIBRARY_PATH"),
)
GENERATED = shutil.ignore_patterns(".git", ".peers", ".cache", "__pycache__", "dist", "node_modules", "target", "target.partial")


def clean_environment():
    kept = {name: value for name, value in os.environ.items() if not name.startswith(INHERITED)}
    return {**kept, "CARGO_INCREMENTAL": "0", "LC_ALL": "C.UTF-8", "DQLITE_PEERS": kept.get("DQLITE_PEERS") or str(ROOT / ".peers")}


class Checkout:
    def __init__(self, path):
        self.path, self.environment = path, clean_environment()

    def copy(self, *names):
        """Takes these files and folders from the project, or all of it."""
        for name in names or ["."]:
            (self.path / name).parent.mkdir(parents=True, exist_ok=True)
            if (ROOT / name).is_dir():
                shutil.copytree(ROOT / name, self.path / name, ignore=GENERATED, dirs_exist_ok=True)
            else:
                shutil.copy2(ROOT / name, self.path / name)
        return self

    def write(self, name, text):
        path = self.path / name
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(text)
        path.chmod(0o755 if text.startswith("#!") else 0o644)
        return path

    def run(self, script, **variables):
        """All output of shell commands that must succeed."""
        done = self._attempt(script, variables)
        assert done.returncode == 0, f"{script}\n{done.stdout[-6000:]}"
        return done.stdout

    def refuse(self, cause, script, **variables):
        done = self._attempt(script, variables)
        assert done.returncode != 0 and cause in done.stdout, f"{script}\n{done.stdout[-6000:]}"

    def _attempt(self, script, variables):
        environment = {name: str(value) for name, value in {**self.environment, **variables}.items()}
        streams = {"stdin": subprocess.DEVNULL, "stdout": subprocess.PIPE, "stderr": subprocess.STDOUT}
        return subprocess.run(["bash", "-eo", "pipefail", "-c", script], cwd=self.path, env=environment, text=True, timeout=5400, check=False, **streams)
