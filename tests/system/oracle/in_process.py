"""An embedded node as the subject: SQLite runs in the oracle's process, and reaches the node's pages through the VFS."""

from __future__ import annotations

import ctypes
import faulthandler
import os
import shutil
import tempfile
from collections import Counter
from collections.abc import Sequence
from contextlib import closing
from pathlib import Path

import plain
from harness import Failure
from script import Result, Step
from subject import COMMON, TRIALS_PER_NODE, VARIANTS
from trial import Trial

PEEKED_ROWS = 3


class PageConnection:
    """Takes the place of `Remote`."""

    reports_lost_transactions = False

    def __init__(self, connection: plain.Plain) -> None:
        self._connection = connection
        if "local transactions" not in (status := str(connection.query("PRAGMA dqlite_status").rows)):
            raise Failure(f"expected a database of a node in this process, found the status {status}")

    def close(self) -> None:
        self._connection.close()

    def run(self, step: Step) -> Result:
        if step.action == "prepare":
            return self._connection.prepare(step.sql)
        if step.action != "exec":
            return self._connection.query(step.sql, step.parameters, PEEKED_ROWS if step.action == "peek" else None)
        result = Result()
        for single in step.split():
            if (result := self._connection.execute(single.sql, single.parameters)).code:
                break
        return result


class EmbeddedSubject:
    """Takes the place of `Subject`. A process has one variant, since the library reads some variables only once."""

    def __init__(self, library: Path, variant: str, sqlite: Path | None, folder: Path, timeout: float) -> None:
        os.environ.update(COMMON | VARIANTS[variant])
        self._folder, self._timeout, self._trials = folder, timeout, 0
        # First, so that the library binds to it.
        self._sqlite = plain.load(str(sqlite or "libsqlite3.so.0"))
        self._host = ctypes.CDLL(str(library))
        self._host.oracle_start.restype, self._host.oracle_database.restype = ctypes.c_void_p, ctypes.c_char_p
        self._node = self._start()

    def close(self) -> None:
        self._host.oracle_stop(self._node)
        shutil.rmtree(self._folder / "node")

    def sqlite_version(self) -> str:
        return self._sqlite.libversion().decode()

    def run(self, _variant: str, steps: Sequence[Step]) -> Counter[str]:
        faulthandler.dump_traceback_later(self._timeout, exit=True)
        self._trials += 1
        if self._trials % TRIALS_PER_NODE == 0:
            self.close()
            self._node = self._start()
        stub = Path(os.fsdecode(self._host.oracle_database(self._node, self._trials % TRIALS_PER_NODE)))
        with tempfile.TemporaryDirectory(dir=self._folder) as folder:
            # One thread takes all steps, so none may wait for the lock.
            trial = Trial(lambda: PageConnection(plain.Plain(self._sqlite, stub)), lambda: plain.Plain(self._sqlite, Path(folder, "twin")), False)
            with closing(trial):
                trial.run(steps)
        return trial.counts

    def _start(self) -> ctypes.c_void_p:
        return ctypes.c_void_p(self._host.oracle_start(bytes(self._folder / "node")))
