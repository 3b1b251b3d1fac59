"""Histories of provisional workers that write in turns. Each thread has a process of its own, forked from that of a node."""

import os
import re
import signal
import sys
import time
from contextlib import closing, suppress
from pathlib import Path

import pytest
from embedded.test_histories import Writer, check_history
from embedded.test_read_leases import Workers
from harness import Process, require, until


class TurnWorkers(Workers):
    MODE = ("local", "each")

    def __init__(self, *arguments, **options):
        super().__init__(*arguments, is_provisional=True, **options)

    def wait_for_local_reads(self):
        self.wait_for_turns(0, 1, 2)

    def wait_for_turns(self, *directories):
        """Waits until a worker of each of these directories has had a further turn, so that faults hit that path."""
        offset = self.file.stat().st_size

        def all_take_turns():
            time.sleep(0.1)
            counts = {(event["run"], found[1]) for event in self.events(offset) if (found := re.search(r"(\d+) turns", event.get("status", "")))}
            return all(any(sum(run == self.runs[process] for run, _ in counts) > 1 for process in self.processes[n::3]) for n in directories)

        until("turns on each node", all_take_turns, 180)

    def children(self, process):
        return [int(pid) for pid in Path(f"/proc/{process.pid}/task/{process.pid}/children").read_text().split()]

    def kill_worker(self, process):
        os.kill(self.children(process)[1], signal.SIGKILL)
        self.wait_for_commits()
        self.restart([process], Writer.stop)

    def freeze_worker(self, process):
        """It may have a turn, which the idle timeout has to end."""
        worker = self.children(process)[1]
        for _ in range(3):
            os.kill(worker, signal.SIGSTOP)
            try:
                self.wait_for_commits()
            finally:
                with suppress(ProcessLookupError):
                    os.kill(worker, signal.SIGCONT)
            self.wait_for_local_reads()

    def kill_node(self, processes):
        """Their workers live on for a while, with the connections that they have."""
        for process in processes:
            process.send_signal(signal.SIGKILL)
        self.wait_for_commits(without=processes)
        self.restart(processes, Writer.kill)

    def write_with_sql(self):
        """A client of the protocol gets the lock among the turns."""
        for _ in range(5):
            self.server.sql(",".join(self.peers), "CREATE TABLE IF NOT EXISTS others (n); INSERT INTO others VALUES (1)")


@pytest.fixture
def short_idle_timeout(server):
    server.environment["LIBDQLITE_IDLE_TRANSACTION_TIMEOUT_MS"] = "3000"


@pytest.mark.full
def test_histories_of_turns_are_strictly_serialisable(examples, server, folder, seed, chance, size, short_idle_timeout):
    with closing(TurnWorkers(examples / "history_writer", server, folder, seed, threads=2)) as workers:
        workers.start(workers.processes)
        faults = [
            lambda: workers.kill_worker(workers.at_follower()),
            lambda: workers.freeze_worker(workers.at_follower()),
            workers.take_over,
            lambda: workers.kill_node([workers.at_follower()]),
            lambda: workers.kill_node(workers.at_leader()),
            lambda: workers.freeze_node(workers.at_follower()),
            workers.transfer,
            workers.write_with_sql,
        ]
        check_history(workers, [*chance.sample(faults, size("faults", 3)), workers.wait_for_commits])


@pytest.mark.soak
def test_histories_of_turns_through_cuts_and_lost_commits(examples, server, folder, seed, chance, private_network, short_idle_timeout):
    require("nft")
    require("setpriv")
    with closing(TurnWorkers(examples / "history_writer", server, folder, seed, threads=5, has_groups=True)) as workers:
        workers.start(workers.processes)
        faults = [
            lambda: workers.cut_off(workers.at_leader(), can_dial=False),
            lambda: workers.cut_off([workers.at_follower()], can_dial=False),
            lambda: workers.freeze_node(workers.at_leader()[0]),
            lambda: workers.lose_quorum(loses_commits=True),
        ]
        check_history(workers, [*chance.sample(faults, len(faults)), workers.wait_for_commits])


@pytest.mark.soak
def test_histories_of_turns_under_a_leader_of_the_last_release(examples, server, folder, seed, last_site, short_idle_timeout):
    environment = server.environment | {"PYTHONPATH": str(last_site)}
    host = "import sys, dqlite_embed; node = dqlite_embed.Node(sys.argv[1], reads='local'); node.wait_until_ready(120); print('serving', flush=True); input()"
    with closing(TurnWorkers(examples / "history_writer", server, folder, seed, threads=3)) as workers:
        workers.start(workers.processes)
        _, guest, other, _ = workers.processes

        def under_old_leader(fault):
            """The guest's workers attach to the old node. The guest takes over when that is killed."""
            guest.stop()
            with Process([sys.executable, "-c", host, folder / "data1"], environment, folder / "old.log") as old:
                old.wait_for("serving")
                workers.start([guest])
                server.require("transfer", "--servers", ",".join(workers.peers), workers.peers[1])
                workers.wait_for_turns(0, 1, 2)
                assert workers.at_leader() == [guest]
                fault(old)
                workers.wait_for_turns(0, 2)
            workers.wait_for_commits()

        faults = [
            lambda: under_old_leader(lambda _: workers.kill_node([other])),
            lambda: under_old_leader(lambda _: workers.kill_worker(other)),
            lambda: under_old_leader(lambda old: workers.pause([old], lambda: workers.wait_for_commits(without=[guest]))),
        ]
        check_history(workers, [*faults, workers.wait_for_commits])
