"""Three `dqlite-node` nodes, and programs that run on them."""

import os
import subprocess
from contextlib import closing

from harness import Client, Failure, NodeProgram, Servers, until
from harness.waiting import TIMEOUT


class Three(Servers):
    """Three voters that serve pages. The end of the `with` block also kills all that `spawn` has started."""

    def __init__(self, folder, libdir, dqlite_run, node_program):
        self.folder, self.dqlite_run = folder, dqlite_run
        self._environment = {**os.environ, "LD_LIBRARY_PATH": libdir, "DQLITE_TRACE": "1"}
        super().__init__(NodeProgram([node_program], self._environment), folder, "--pages", "write")

    def query(self, database, sql):
        """Rows as the leader's own SQLite reads them."""

        def attempt():
            with closing(Client(self.leader())) as leader:
                leader.call("open", filename=database)
                return leader.query(sql)

        return until(sql, attempt)

    def spawn(self, folder, name, *command):
        """Starts a program in `folder`. Its output goes to the file NAME.log there."""
        with (folder / f"{name}.log").open("ab") as log:
            process = subprocess.Popen(command, cwd=folder, env=self._environment, stdin=subprocess.DEVNULL, stdout=log, stderr=log)
        self.callback(process.wait)
        self.callback(process.kill)
        return process

    def run(self, folder, name, *command, timeout=5 * TIMEOUT):
        """As `spawn`, and waits for the program to succeed."""
        if self.spawn(folder, name, *command).wait(timeout):
            raise Failure(f"{name} failed: {(folder / f'{name}.log').read_text(errors='replace')[-2000:]}")
