"""A node, and programs that run on it under dqlite-run."""

import subprocess
import sys
import tempfile
import textwrap
import unittest
from contextlib import closing
from pathlib import Path

import pytest
from harness import Client, free_address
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


class Case(unittest.TestCase):
    """Each test has an empty folder, and the database `self.name` on a node."""

    @pytest.fixture(autouse=True)
    def _start_node(self, cluster, dist, program_path):
        self.cluster, self.launcher, self.node_program = cluster, str(dist / "dqlite-run"), str(program_path)
        self.address = self.serve("node", free_address(), "--new-cluster").address

    def setUp(self):
        self.folder = Path(tempfile.mkdtemp(dir=self.cluster.folder))
        self.name = self.folder.name
        self.url = f"dqlite://{self.address}/{self.name}"

    def serve(self, directory, address, *options, **environment):
        return self.cluster.serve(directory, address, "--pages", "write", *options, environment=environment)

    def enter(self, manager):
        self.addCleanup(manager.__exit__, None, None, None)
        return manager.__enter__()

    def stub(self, content=None, name="app.db"):
        content = content or self.url + "\n"
        (self.folder / name).write_bytes(content if isinstance(content, bytes) else content.encode())
        return name

    def start(self, *command, **environment):
        pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "stderr": subprocess.PIPE}
        environment = {**self.cluster.program.environment, **environment}
        process = self.enter(subprocess.Popen(command, cwd=self.folder, env=environment, text=True, errors="replace", **pipes))
        self.addCleanup(process.kill)
        return process

    def start_python(self, code, *arguments, **environment):
        return self.start(self.launcher, sys.executable, "-c", PRELUDE + textwrap.dedent(code), *arguments, **environment)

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
        client = self.enter(closing(Client(self.address)))
        client.call("open", filename=database or self.name)
        return client
