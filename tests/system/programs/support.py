"""Runs programs with libdqlitevfs.so, and installs those of other projects."""

import json
import os
import subprocess
import sys
from pathlib import Path

from harness import Missing, until
from harness.tools import TARGET
from harness.waiting import TIMEOUT

HERE = Path(__file__).parent
# What comes from the languages' own registries stays here.
BUILD = TARGET / "programs"
PAGES = {"LIBDQLITE_PAGES": "write"}


class Programs:
    """They run in the cluster's folder, and end with the cluster."""

    def __init__(self, cluster, dist):
        self.cluster, self.folder = cluster, cluster.folder
        self.vfs, self.launcher = str(dist / "libdqlitevfs.so"), str(dist / "dqlite-run")

    def stub(self, name, options="", servers=None):
        (self.folder / name).write_text(f"dqlite://{self.cluster.servers() if servers is None else servers}/{name}{options}\n")
        return str(self.folder / name)

    def environment(self, preloaded=True, **more):
        inherited = {name: value for name, value in os.environ.items() if not name.startswith("PYTEST_")}
        return {**inherited, **({"LD_PRELOAD": self.vfs} if preloaded else {}), **more}

    def run(self, *command, text="", **environment):
        """It may fail."""
        return subprocess.run(command, env=self.environment(**environment), cwd=self.folder, input=text, capture_output=True, text=True, timeout=2 * TIMEOUT)

    def output(self, *command, **more):
        """That of a program that succeeds without a message."""
        done = self.run(*command, **more)
        assert (done.returncode, done.stderr) == (0, ""), f"{command}: exit status {done.returncode}: {done.stderr[-2000:]}"
        return done.stdout

    def start(self, script, *arguments, stdout=subprocess.PIPE, **environment):
        """Starts one of the Python programs beside this file, with pipes."""
        command, pipes = [sys.executable, "-u", HERE / script, *arguments], {"stdin": subprocess.PIPE, "stdout": stdout, "stderr": subprocess.PIPE}
        process = self.cluster.enter_context(subprocess.Popen(command, env=self.environment(**environment), text=True, **pipes))
        self.cluster.callback(process.kill)
        return process

    def commanded(self, database):
        """A program that stays connected, as a function that has it run a statement."""
        process = self.start("commanded.py", database)

        def run(statement):
            print(statement, file=process.stdin, flush=True)
            return json.loads(process.stdout.readline())

        return run


class Worker:
    """A program that prints a line for each success, until its input ends."""

    def __init__(self, programs, name, script, database, **environment):
        self._path = programs.folder / f"{name}.out"
        with self._path.open("w") as out:
            self._process = programs.start(script, database, stdout=out, **environment)

    def lines(self):
        return self._path.read_text().splitlines()

    def wait_for_more(self, count):
        wanted = len(self.lines()) + count
        until(f"the progress of {self._path.stem}", lambda: len(self.lines()) >= wanted or self._process.poll() is not None)
        assert self._process.poll() is None, self._process.stderr.read()

    def finish(self):
        finish(self._process)
        return self.lines()


def finish(process, seconds=TIMEOUT):
    """Closes the input of a program, which must succeed. Returns its output."""
    output, errors = process.communicate(timeout=seconds)
    assert process.returncode == 0, errors[-2000:]
    return output


def prepare(*command, **more):
    """Runs a command whose failure means that the machine lacks something."""
    try:
        done = subprocess.run(command, capture_output=True, text=True, **more)
    except FileNotFoundError:
        raise Missing(f"{command[0]} not found") from None
    if done.returncode:
        raise Missing(f"{' '.join(map(str, command))}: {(done.stderr or done.stdout).strip()[-300:]}")
