"""A node that all tests share, and programs that run on it."""

import os
import subprocess
import sys
import tempfile
import textwrap
import unittest
from contextlib import closing, contextmanager
from pathlib import Path

from harness import Client, NodeProgram, free_address
from harness.waiting import TIMEOUT

PRELUDE = """
import os, re, sqlite3, subprocess, sys, time
def connect(name=None, **more):
    return sqlite3.connect(name or sys.argv[1], isolation_level=None, **more)
def one(db, sql):
    return db.execute(sql).fetchall()[0][0]
def attempt(work):
    try:
        work()
        return "ok"
    except sqlite3.Error as error:
        return str(error)
def elsewhere(sql):
    code = "import sqlite3, sys; sqlite3.connect(sys.argv[1], timeout=50).executescript(sys.argv[2])"
    return subprocess.Popen([sys.executable, "-c", code, sys.argv[1], sql])
"""


class Setup:
    """The programs under test, and the shared node."""

    @classmethod
    @contextmanager
    def start(cls, folder, libdir, run, node_program):
        cls.folder, cls.run, cls.node_program = folder, run, node_program
        cls.environment = {**os.environ, "LD_LIBRARY_PATH": libdir}
        cls.program = NodeProgram([node_program], cls.environment)
        cls.address = free_address()
        with cls.serve(folder / "node", cls.address, "--new-cluster"):
            yield

    @classmethod
    def serve(cls, directory, address, *options, **environment):
        return cls.program.serve(directory, address, "--address", address, "--pages", "write", *options, environment=environment)


class Case(unittest.TestCase):
    """Each test has a folder, and the database `self.name`."""

    def setUp(self):
        self.folder = Path(tempfile.mkdtemp(dir=Setup.folder))
        self.name = self.folder.name
        self.url = f"dqlite://{Setup.address}/{self.name}"

    def enter(self, manager):
        self.addCleanup(manager.__exit__, None, None, None)
        return manager.__enter__()

    def stub(self, content=None, name="app.db"):
        content = content or self.url + "\n"
        (self.folder / name).write_bytes(content if isinstance(content, bytes) else content.encode())
        return name

    def start(self, *command, **environment):
        pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "stderr": subprocess.PIPE}
        environment = {**Setup.environment, **environment}
        process = self.enter(subprocess.Popen(command, cwd=self.folder, env=environment, text=True, errors="replace", **pipes))
        self.addCleanup(process.kill)
        return process

    def start_python(self, code, *arguments, **environment):
        return self.start(Setup.run, sys.executable, "-c", PRELUDE + textwrap.dedent(code), *arguments, **environment)

    def finish(self, process):
        """Standard output and standard error of a program that succeeds."""
        out, err = process.communicate(timeout=2 * TIMEOUT)
        self.assertEqual(process.returncode, 0, out + err)
        return out.strip(), err.strip()

    def python(self, code, *arguments, **environment):
        return self.finish(self.start_python(code, *arguments, **environment))

    def assert_as_on_a_file(self, code, *arguments):
        """Returns the output, which is the same for a stub and a file."""
        expected = self.python(code, "file.db", *arguments)
        self.assertEqual(self.python(code, self.stub(), *arguments), expected)
        return expected[0]

    def client(self, database=None):
        client = self.enter(closing(Client(Setup.address)))
        client.call("open", filename=database or self.name)
        return client
