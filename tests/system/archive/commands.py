"""The commands that write and read an archive."""

import re
import signal
import sqlite3
from contextlib import closing
from pathlib import Path

from harness import Failure, compile_shim, until


def check(is_right, what):
    if not is_right:
        raise Failure(what)


def shim(cluster, name):
    return compile_shim(Path(__file__).with_name(f"{name}.c"), cluster.folder)


def stop_either_way(node):
    """Stops a node whose archive may or may not be finished. Its exit status must agree with its log."""
    node.send_signal(signal.SIGTERM)
    status = node.wait()
    check(status == int("may not be in the archive" in node.output()), f"the node exited with {status}: {node.output()}")


class Archive:
    def __init__(self, cluster, store):
        self._cluster, self._program, self.store = cluster, cluster.program, store

    def archiver(self, servers, *options, interval="100ms"):
        words = "archive", "--servers", servers, "--to", self.store.location, "--interval", interval, *options
        return self._cluster.spawn("archiver", *self._program.command, *words)

    def run(self, *arguments):
        status, output = self._program.outcome(*arguments)
        check(status == 0, f"{' '.join(map(str, arguments))} exited with {status}: {output}")
        return output

    def refused(self, text, *arguments):
        status, output = self._program.outcome(*arguments)
        check(status != 0 and text in output, f"{' '.join(map(str, arguments))}: '{text}' expected, found {status}: {output}")
        return output

    def export(self, *options):
        """The position and the rows of `t` in an export."""
        return self.exported(self.run("export", "--from", self.store.location, *options, "app", "out.db"))

    def export_uncertain(self, moment, doubt):
        """The same for a time that is refused with this doubt, by way of the position that the refusal names."""
        refusal = self.refused(doubt, "export", "--from", self.store.location, "--at", moment, "app", "out.db")
        return self.export("--position", re.search(r"--position (\S+)", refusal)[1])

    def exported(self, output):
        """The same for the export that has printed this."""
        with closing(sqlite3.connect(self._cluster.folder / "out.db")) as db:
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
