"""Histories of forked workers whose nodes hold read leases. A worker goes on while its node is frozen, cut off or dead."""

import os
import signal
from contextlib import closing
from pathlib import Path

import pytest
from embedded.test_histories import Writer, Writers, check_history, transactions
from harness import require, until
from histories import checker

pytestmark = pytest.mark.soak


class Workers(Writers):
    MODE = ("local", "true")

    def wait_for_local_reads(self):
        """Waits until each worker has read without asking the leader."""

        def all_have_read(counts):
            unasked = [[local - asked for local, asked in counts[run]] for run in self.runs.values()]
            return all(it and max(it) > it[0] for it in unasked)

        self.wait_for_read_counts("reads by a lease in each worker", all_have_read, 180)

    def sharing_with(self, process):
        return self.processes[self.processes.index(process) % 3 :: 3]

    def freeze_node(self, process):
        frozen = self.sharing_with(process)
        self.pause(frozen, lambda: self.wait_for_commits(without=frozen))

    def kill_worker(self, process):
        os.kill(int(Path(f"/proc/{process.pid}/task/{process.pid}/children").read_text()), signal.SIGKILL)
        self.wait_for_commits(without=[process])
        self.restart([process], Writer.stop)

    def take_over(self):
        """One of the two has the node. Its worker outlives it."""
        for process in self.processes[::3]:
            process.send_signal(signal.SIGKILL)
            offset = self.file.stat().st_size
            until("reads of the orphan", lambda at=offset, run=self.runs[process]: sum(it["run"] == run and it.get("outcome") == "Ok" for it in self.events(at)) > 100)
            self.restart([process], Writer.kill)

    def transfer(self):
        self.server.require("transfer", "--servers", ",".join(self.peers), self.peers[self.processes.index(self.at_follower())])


def test_reads_of_forked_workers_are_linearizable(examples, server, folder, seed, chance, private_network):
    require("nft")
    require("setpriv")
    with closing(Workers(examples / "history_writer", server, folder, seed, threads=5, has_groups=True, is_provisional=seed % 2 == 1)) as workers:
        workers.start(workers.processes)
        faults = [
            lambda: workers.freeze_node(workers.at_leader()[0]),
            lambda: workers.freeze_node(workers.at_follower()),
            lambda: workers.cut_off(workers.at_leader(), can_dial=False),
            lambda: workers.cut_off([workers.at_follower()], can_dial=True),
            lambda: workers.kill_worker(workers.at_follower()),
            lambda: workers.restart(workers.at_leader(), Writer.kill),
            workers.take_over,
            workers.transfer,
        ]
        check_history(workers, [*chance.sample(faults, len(faults)), workers.wait_for_commits])


def test_the_checker_finds_a_seeded_bug_of_read_leases(examples, server, folder):
    server.environment["LIBDQLITE_TEST_LEASED_WAIT"] = "1"
    with closing(Workers(examples / "history_writer", server, folder, 1, threads=4)) as workers:
        workers.start(workers.processes)

        def find():
            workers.wait_for_local_reads()
            return checker.check(list(transactions(list(workers.events())))) or False

        print(until("a stale read", find, 600)[0])
