"""The node under test, in its variants, and the SQLite that it shares with the oracle."""

from __future__ import annotations

import os
import shutil
import socket
import subprocess
import tempfile
from collections import Counter
from collections.abc import Sequence
from contextlib import closing
from pathlib import Path

import plain
from compare import Mismatch
from harness import Failure, Library, Node, NodeProgram, free_address
from remote import Remote
from script import Step
from trial import Trial

VARIANTS = {
    "default": {},
    "pages-write": {"LIBDQLITE_PAGES": "write"},
    "memory-budget": {"LIBDQLITE_MEMORY_MIB": "16", "LIBDQLITE_TEST_CACHE_PAGES": "16"},
    "single-thread": {"LIBDQLITE_SQLITE_THREADS": "lock"},
    "no-queue": {"LIBDQLITE_BUSY_TIMEOUT_MS": "0", "LIBDQLITE_READS": "quorum"},
}
COMMON = {
    # No result may depend on a timer.
    "LIBDQLITE_BUSY_TIMEOUT_MS": "3600000",
    "LIBDQLITE_IDLE_TRANSACTION_TIMEOUT_MS": "0",
    "LIBDQLITE_OLD_READER_GRACE_MS": "3600000",
    # glibc overwrites freed memory, so that its use shows.
    "MALLOC_PERTURB_": "165",
}
# Bounds the memory and disk space of a node, whose databases are not deleted.
TRIALS_PER_NODE = 40
NO_ANSWER = "no answer"


class Subject:
    def __init__(self, dist: Path, program: Path | None, sqlite: Path | None, build: Path, folder: Path, timeout: float) -> None:
        self._folder, self._timeout = folder, timeout
        # By its path, since Python may have loaded a SQLite of its own under that name.
        system = Path(subprocess.check_output(["pkg-config", "--variable=libdir", "sqlite3"], text=True).strip(), "libsqlite3.so.0")
        self._sqlite = plain.load(str(sqlite or system))
        self._environment = COMMON | ({"LD_PRELOAD": str(sqlite)} if sqlite else {})
        self._host = NodeProgram([program], os.environ | {"LD_LIBRARY_PATH": str(dist)}) if program else Library(str(dist), build)
        self._nodes: dict[str, Node] = {}
        self._trials: Counter[str] = Counter()

    def close(self) -> None:
        for variant in list(self._nodes):
            self._discard(variant)

    def sqlite_version(self) -> str:
        return self._sqlite.libversion().decode()

    def run(self, variant: str, steps: Sequence[Step], remote: type[Remote] = Remote) -> Counter[str]:
        """Runs the script on a new database. Returns what it has covered, or raises `Mismatch`."""
        if self._trials[variant] == TRIALS_PER_NODE:
            self._discard(variant)
        node = self._nodes.get(variant) or self._start(variant)
        self._trials[variant] += 1
        name = f"trial{self._trials[variant]}"
        with tempfile.TemporaryDirectory(dir=self._folder) as folder:
            trial = Trial(lambda: remote(node.address, name, self._timeout), lambda: plain.Plain(self._sqlite, Path(folder, name)), variant != "no-queue")
            try:
                with closing(trial):
                    trial.run(steps)
                node.require_running()
            except (OSError, EOFError, Failure) as error:
                self._discard(variant)
                kind = NO_ANSWER if isinstance(error, socket.timeout) else "node failed"
                raise Mismatch(kind, f"{error}; exit status {node.exit_status()}\n{node.output()[-1000:]}") from None
        return trial.counts

    def _start(self, variant: str) -> Node:
        directory, address, environment = self._folder / variant, free_address(), self._environment | VARIANTS[variant]
        if isinstance(self._host, Library):
            node = self._host.start(directory, address, environment=environment)
        else:
            options = ["--address", address, "--new-cluster", "--pages", environment.get("LIBDQLITE_PAGES", "off")]
            node = self._host.serve(directory, address, *options, environment=environment)
        self._nodes[variant] = node
        node.wait_for_leader()
        [[found]], expected = node.open("version").query("SELECT sqlite_source_id()"), self._sqlite.sourceid().decode()
        if found != expected:
            raise Failure(f"expected the node to use SQLite {expected}, found {found}")
        return node

    def _discard(self, variant: str) -> None:
        self._nodes.pop(variant).kill()
        del self._trials[variant]
        shutil.rmtree(self._folder / variant)
