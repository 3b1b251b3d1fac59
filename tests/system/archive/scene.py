"""What a scenario works with: nodes, archivers and commands that share one store."""

import datetime
import json
import re
import sqlite3
import subprocess
from contextlib import closing
from pathlib import Path

from harness import Failure, NodeProgram, Process, free_address, until


def check(is_right, what):
    if not is_right:
        raise Failure(what)


def now():
    return datetime.datetime.now(datetime.timezone.utc).isoformat()


class Scene:
    def __init__(self, stack, folder, dist, program, store):
        self._stack, self.folder, self.dist, self.store = stack, folder, dist, store
        # Nothing is inherited: the machine may have credentials and a proxy.
        environment = {"LD_LIBRARY_PATH": str(dist), "TMPDIR": str(folder), "LIBDQLITE_SERVER_REFRESH_MS": "200", **store.variables}
        self._program = NodeProgram([program], environment, folder)

    def serve(self, name, address, *options, environment=None, wait=True):
        node = self._program.serve(self.folder / name, address, "--address", address, *options, environment=environment, wait=wait)
        return self._stack.enter_context(node)

    def shim(self, name):
        """Compiles a library for LD_PRELOAD."""
        built = self.folder / f"{name}.so"
        subprocess.run(["cc", "-shared", "-fPIC", "-o", built, Path(__file__).with_name(f"{name}.c")], check=True)
        return built

    def status(self, servers):
        return json.loads(self._program.run("status", "--json", "--servers", servers).stdout)

    def first_node(self, *options):
        """A new cluster, and a connection to its database `app`, which has the table `t`."""
        node = self.serve("node", free_address(), "--new-cluster", *options)
        until("a leader", lambda: node.open("app").execute("CREATE TABLE IF NOT EXISTS t(id INTEGER PRIMARY KEY, a)"))
        return node, node.open("app")

    def archiver(self, servers, *options, interval="100ms"):
        command = [*self._program.command, "archive", "--servers", servers, "--to", self.store.location, "--interval", interval, *options]
        return self._stack.enter_context(Process(command, self._program.environment, self.folder / "archivers.log"))

    def attempt(self, *arguments):
        """The exit status and the output of a command."""
        done = self._program.run(*arguments)
        return done.returncode, done.stdout + done.stderr

    def run(self, *arguments):
        status, output = self.attempt(*arguments)
        check(status == 0, f"{' '.join(map(str, arguments))} exited with {status}: {output}")
        return output

    def refused(self, text, *arguments):
        status, output = self.attempt(*arguments)
        check(status != 0 and text in output, f"{' '.join(map(str, arguments))}: '{text}' expected, found {status}: {output}")
        return output

    def export(self, *options):
        """The position and the rows of `t` in an export."""
        return self.exported(self.run("export", "--from", self.store.location, *options, "app", "out.db"))

    def exported(self, output):
        """The same for the export that has printed this."""
        with closing(sqlite3.connect(self.folder / "out.db")) as db:
            check(db.execute("PRAGMA integrity_check").fetchall() == [("ok",)], f"{output}: the export is corrupt")
            return re.search(r"position ([-\w]+)", output)[1], [list(row) for row in db.execute("SELECT * FROM t")]

    def wait_for_rows(self, rows, *options):
        """Waits until the newest state of the archive has these rows. Returns its position."""
        found = []

        def has_them():
            try:
                found[:] = self.export(*options)
            except (Failure, sqlite3.OperationalError) as error:
                found[:] = None, str(error)
            return found[1] == rows

        try:
            until("the archive", has_them)
        except Failure as error:
            raise Failure(f"{error}: {str(found)[:500]}") from None
        return found[0]
