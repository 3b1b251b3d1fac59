"""Processes that are both node and writer are killed, paused, cut off and stopped, and their disks fail.

What they were told must be strictly serialisable. Without `provisional`, that includes errors and the reads of transactions that did not commit.
"""

import itertools
import json
import math
import re
import shutil
import subprocess
import time
from collections import Counter, defaultdict
from contextlib import ExitStack, closing, suppress

import pytest
from harness import Process, free_address, require, until
from harness.disk import Disk
from harness.waiting import TIMEOUT
from histories import checker

# `Retry` promises that nothing was committed. `Failed` is missing: none of these transactions would fail on a file.
OUTCOMES = {"Ok": checker.OK, "RolledBack": checker.ROLLED_BACK, "Retry": checker.FAILED, "MayHaveCommitted": checker.UNKNOWN}
FIRST_GROUP = 60000
SQLITE_FULL = 13
BALLAST_TABLE, BALLAST_MEGABYTE = "CREATE TABLE IF NOT EXISTS t AS SELECT 0 AS a;", "UPDATE t SET a = randomblob(1000000);"


class Writer(Process):
    def stop(self):
        self._process.stdin.close()
        assert self._process.wait(120) == 0


class Writers:
    """Four processes on three directories: the first and the last share one."""

    # The last arguments of the program.
    MODE = ("quorum", "false")

    def __init__(self, program, server, folder, seed, threads=2, has_groups=False, is_provisional=False):
        """`has_groups`: each directory's processes get a group ID, by which the packet filter knows their sockets."""
        self.threads, self.has_groups, self.is_provisional = threads, has_groups, is_provisional
        self.program, self.server, self.folder = program, server, folder
        self.peers = [free_address() for _ in range(3)]
        self.processes = [Writer([], {}, folder / f"writer{n}.log") for n in range(4)]
        self.runs, self.next_run = {}, itertools.count(1000 * seed)
        self.file = folder / "history"
        self.file.touch()

    def close(self):
        for process in self.processes:
            process.kill()

    def start(self, processes, without=()):
        for process in processes:
            n, self.runs[process] = self.processes.index(process) % 3, next(self.next_run)
            arguments = [self.folder / f"data{n}", self.peers[n], ",".join(self.peers), self.file, str(self.runs[process])]
            wrapper = ["setpriv", "--keep-groups", f"--regid={FIRST_GROUP + n}"] if self.has_groups else []
            process.launch([*wrapper, self.program, *arguments, str(self.threads), json.dumps(self.is_provisional), *self.MODE], self.environment(n))
        self.wait_for_commits(without)

    def environment(self, _n):
        return self.server.environment

    def events(self, offset=0):
        with self.file.open() as file:
            file.seek(offset)
            for line in file.read().splitlines():
                with suppress(json.JSONDecodeError):
                    yield json.loads(line)

    def wait_for_commits(self, without=()):
        offset, expected = self.file.stat().st_size, [process for process in self.processes if process not in without]

        def all_have_written():
            time.sleep(0.1)
            for process in expected:
                process.require_running()
            events = list(self.events(offset))
            writes = {event["id"] for event in events if event.get("appends")}
            commits = Counter(event["run"] for event in events if event.get("outcome") == "Ok" and event["id"] in writes)
            return all(commits[self.runs[process]] >= 5 for process in expected)

        until("commits of each process", all_have_written)

    def wait_for_read_counts(self, what, are_enough, seconds=TIMEOUT):
        """`are_enough` gets, by run, the numbers of local transactions and of position requests in each status from now on."""
        offset = self.file.stat().st_size

        def check():
            time.sleep(0.1)
            counts = defaultdict(list)
            for event in self.events(offset):
                if found := re.search(r"(\d+) local transactions, (\d+) position", event.get("status", "")):
                    counts[event["run"]].append((int(found[1]), int(found[2])))
            return are_enough(counts)

        until(what, check, seconds)

    def wait_for_local_reads(self):
        """Waits until a process of each directory has read from its own node, so that faults hit that path."""
        self.wait_for_read_counts("local reads on each node", lambda counts: sum(any(local for local, _ in it) for it in counts.values()) >= 3)

    def at_follower(self):
        leading = self.at_leader()
        return next(process for process in self.processes[1:3] if process not in leading)

    def at_leader(self):
        leader = until("a leader", lambda: self.server.status(self.peers)["leader"] or False)
        return self.processes[self.peers.index(leader) :: 3]

    def restart(self, processes, end):
        for process in processes:
            end(process)
        self.wait_for_commits(without=processes)
        self.start(processes)

    def pause(self, processes, meanwhile):
        for process in processes:
            process.pause()
        meanwhile()
        for process in processes:
            process.resume()
        self.wait_for_commits()

    def pause_leader(self):
        leading = self.at_leader()
        self.pause(leading, lambda: self.wait_for_commits(without=leading))

    def cut_off(self, processes, can_dial):
        """Drops the packets to their node. If they `can_dial`, their readers ask a leader that the node does not hear."""
        own = self.processes.index(processes[0]) % 3
        rules = f"tcp dport {self.peers[own].split(':')[1]} meta skgid != {FIRST_GROUP + own} drop;"
        rules += "" if can_dial else f"meta skgid {FIRST_GROUP + own} drop;"
        table = f"table ip cut {{ chain out {{ type filter hook output priority 0; {rules} }}; }}"
        subprocess.run(["nft", "-f", "-"], input=table + "\n", text=True, check=True)
        for _ in range(3):
            self.wait_for_commits(without=processes)
        subprocess.run(["nft", "delete table ip cut"], check=True)
        self.wait_for_commits()

    def install_snapshot(self):
        """Returns whether a follower has installed one beneath its open connections."""
        follower = self.at_follower()
        installed = follower.output().count("is installed")
        servers = ",".join(peer for peer, process in zip(self.peers, self.processes) if process is not follower)

        def outgrow_log():
            self.server.sql(servers, BALLAST_TABLE + BALLAST_MEGABYTE * 70, "ballast")
            self.wait_for_commits(without=[follower])

        self.pause([follower], outgrow_log)
        self.server.wait_until_healthy(self.peers)
        return follower.output().count("is installed") > installed

    def restore(self):
        """Restores the cluster at the same addresses, while one process lives on with a replica of the old history."""
        survivor = self.at_follower()
        others = [process for process in self.processes if process is not survivor]
        survivor.pause()
        # With only two voters left, each of them has all commits.
        self.wait_for_commits(without=[survivor])
        for process in others:
            process.kill()
        stale, first, exported = self.folder / f"data{self.processes.index(survivor)}", self.folder / "data0", self.folder / "app.db"
        self.server.require("export", "--from", first, "app", exported)
        for directory in set(self.folder.glob("data?")) - {stale}:
            shutil.rmtree(directory)
        self.server.require("restore", "--new", first, "--address", self.peers[0], f"app={exported}")
        self.start(others, without=[survivor])
        offset = self.file.stat().st_size
        survivor.resume()
        until("the survivor's results", lambda: sum("outcome" in it and it["run"] == self.runs[survivor] for it in self.events(offset)) >= 30)
        survivor.kill()
        shutil.rmtree(stale)
        self.start([survivor])

    def lose_quorum(self, loses_commits=False):
        """Returns whether a commit has been left in doubt. If it `loses_commits`, the others go on without the leader's log."""
        leading = self.at_leader()
        others = [process for process in self.processes if process not in leading]
        for process in others:
            process.kill()
        offset = self.file.stat().st_size
        until("failures without a leader", lambda: sum(event.get("code", 0) & 0xFF == 10 for event in self.events(offset)) >= 2 * len(leading))
        if loses_commits:
            for process in leading:
                process.kill()
            self.start(others, without=leading)
        self.start(leading if loses_commits else others)
        return any(event.get("outcome") == "MayHaveCommitted" for event in self.events())


class WritersOnDisks(Writers):
    """Each directory is a file system that can hang or fill up."""

    def __init__(self, disks, shim, *arguments, **options):
        super().__init__(*arguments, threads=5, **options)
        self.disks, self.shim = disks, shim

    def environment(self, n):
        return self.server.environment | {"LD_PRELOAD": str(self.shim), "DISK_HANGS": str(self.folder / f"hangs{n}")}

    def reports(self, n, problem):
        time.sleep(0.2)
        return any(self.peers[n] in line and problem in line for line in self.server.status(self.peers)["problems"])

    def hang_disk(self, process):
        n = self.processes.index(process)
        (self.folder / f"hangs{n}").touch()
        until("the report of a disk that hangs", lambda: self.reports(n, "has a disk that hangs"))
        self.wait_for_commits()
        (self.folder / f"hangs{n}").unlink()
        self.wait_for_commits()

    def fill_disk(self, process):
        n = self.processes.index(process)

        def is_full():
            # The node frees what it can, and its log has space allocated ahead.
            self.disks[n].fill()
            self.server.run("sql", "--servers", ",".join(self.peers), "ballast", BALLAST_TABLE + BALLAST_MEGABYTE)
            return self.reports(n, "cannot store entries")

        until("the report of a full disk", is_full, 300)
        self.wait_for_commits()
        self.disks[n].release()
        self.wait_for_commits()


def transactions(events, refusals=(), is_provisional=False):
    """A transaction without an end was in a process that was killed. `refusals` are further codes, which must commit nothing."""
    ends = {event["id"]: (at, event) for at, event in enumerate(events) if "outcome" in event}
    for begin, event in enumerate(events):
        if "appends" in event:
            end, result = ends.get(event["id"], (math.inf, {"outcome": "MayHaveCommitted"}))
            outcome = checker.FAILED if result.get("code") in refusals else OUTCOMES.get(result["outcome"])
            assert outcome is not None and result.get("by_pragma", result["outcome"]) == result["outcome"], result
            reads = [(kind, key, tuple(found) if kind == "list" else found) for kind, key, found in result.get("reads", ())]
            writes = [("append", key, event["id"]) for key in event["appends"]]
            stale = f"of run {event['run']}" if event["stale"] else None
            yield from checker.of_program(event["run"], -math.inf if stale else begin, end, outcome, reads, writes, is_provisional, connection=stale)


@pytest.mark.full
@pytest.mark.parametrize("is_provisional", [False, True], ids=["exact", "provisional"])
def test_histories_of_embedded_writers_are_strictly_serialisable(examples, server, folder, seed, chance, size, is_provisional):
    with closing(Writers(examples / "history_writer", server, folder, seed, is_provisional=is_provisional)) as writers:
        writers.MODE = (chance.choice(["quorum", "lease"]), "false")
        everyone = writers.processes
        writers.start(everyone)
        faults = [
            lambda: writers.restart(writers.at_leader(), Writer.kill),
            lambda: writers.restart(writers.at_leader(), Writer.stop),
            # One of these two has the node, which the other takes over.
            lambda: [writers.restart([process], Writer.kill) for process in everyone[::3]],
            lambda: writers.restart(everyone, Writer.kill),
            writers.pause_leader,
            lambda: until("a commit in doubt", writers.lose_quorum, 300),
        ]
        # The modes begin at opposite ends, so together they meet every fault.
        chance.shuffle(faults)
        order = itertools.cycle(reversed(faults) if is_provisional else faults)
        check_history(writers, itertools.islice(order, size("faults", len(faults) // 2)))


@pytest.mark.soak
def test_local_reads_are_linearizable_through_cuts_snapshots_and_restores(examples, server, folder, seed, chance, private_network):
    require("nft")
    require("setpriv")
    with closing(Writers(examples / "history_writer", server, folder, seed, threads=5, has_groups=True, is_provisional=seed % 2 == 1)) as writers:
        writers.start(writers.processes)
        faults = [
            lambda: writers.cut_off(writers.at_leader(), can_dial=False),
            lambda: writers.cut_off([writers.at_follower()], can_dial=True),
            lambda: writers.restart([writers.at_follower()], Writer.stop),
            lambda: until("a snapshot install", writers.install_snapshot, 300),
            writers.restore,
        ]
        check_history(writers, chance.sample(faults, len(faults)))


@pytest.mark.soak
def test_all_processes_go_on_while_one_disk_hangs_or_is_full(examples, server, folder, seed, chance, disk_faults):
    with ExitStack() as stack:
        disks = [stack.enter_context(closing(Disk(folder / f"data{n}", 192, "tmpfs"))) for n in range(3)]
        writers = WritersOnDisks(disks, disk_faults, examples / "history_writer", server, folder, seed, is_provisional=seed % 2 == 1)
        stack.callback(writers.close)
        writers.start(writers.processes)
        faults = [
            lambda: writers.hang_disk(writers.at_leader()[0]),
            lambda: writers.hang_disk(writers.at_follower()),
            lambda: writers.fill_disk(writers.at_leader()[0]),
            lambda: writers.fill_disk(writers.at_follower()),
        ]
        # The last step comes once all nodes have recovered from the last fault.
        check_history(writers, [*chance.sample(faults, len(faults)), writers.wait_for_commits], refusals=[SQLITE_FULL])


@pytest.mark.soak
@pytest.mark.parametrize("bug", ["LEASE", "WAIT"])
def test_the_checker_finds_a_seeded_bug_of_local_reads(examples, server, folder, bug):
    server.environment[f"LIBDQLITE_TEST_LOCAL_{bug}"] = "1"
    with closing(Writers(examples / "history_writer", server, folder, 1, threads=4)) as writers:
        if bug == "LEASE":
            writers.MODE = ("lease", "false")
        writers.start(writers.processes)

        def find():
            server.wait_until_healthy(writers.peers)
            writers.wait_for_local_reads()
            if bug == "LEASE":
                writers.pause_leader()
            return checker.check(list(transactions(list(writers.events())))) or False

        print(until("a stale read", find, 600)[0])


@pytest.mark.soak
def test_errors_and_reads_reveal_nothing_of_lost_commits(examples, server, folder, seed, size):
    with closing(Writers(examples / "history_writer", server, folder, seed)) as writers:
        writers.start(writers.processes)
        check_history(writers, [lambda: writers.lose_quorum(loses_commits=True)] * size("faults", 3))


@pytest.mark.soak
def test_the_checker_finds_provisional_errors_as_a_seeded_bug(examples, server, folder):
    with closing(Writers(examples / "history_writer", server, folder, 1, is_provisional=True)) as writers:
        writers.start(writers.processes)

        def find():
            server.wait_until_healthy(writers.peers)
            writers.lose_quorum(loses_commits=True)
            events = list(writers.events())
            errors = [it for it in transactions(events) if it.facts and it.facts[0][0] == "present"]
            return checker.check([*transactions(events, is_provisional=True), *errors])

        print(until("a duplicate of a row that was not committed", find, 600)[0])


def check_history(writers, faults, refusals=()):
    server = writers.server
    for fault in faults:
        server.wait_until_healthy(writers.peers)
        writers.wait_for_local_reads()
        fault()
    until("an error for a duplicate", lambda: '"present"' in writers.file.read_text())
    servers, lists = ",".join(writers.peers), defaultdict(list)
    assert server.sql(servers, "PRAGMA integrity_check") == ["ok"]
    before_last_read = len(list(writers.events())) - 0.5
    for row in server.sql(servers, "SELECT key, value FROM items ORDER BY rowid"):
        key, value = map(int, row.split(","))
        lists[key].append(value)
    writers.close()
    assert not any("panicked" in process.log() for process in writers.processes)

    events = list(writers.events())
    history = list(transactions(events, refusals, writers.is_provisional))
    keys = {key for event in events for key in event.get("appends", ())}
    last_read = checker.Transaction(0, before_last_read, len(events), checker.OK, [("list", key, tuple(lists[key])) for key in keys])
    print(Counter(event["outcome"] for event in events if "outcome" in event))
    revealed = Counter(fact[0] for event in events if event.get("outcome") != "Ok" for fact in event.get("reads", ()))
    print("reads without a commit:", revealed)
    wrong = checker.check(whole := [*history, last_read])
    assert not wrong, "\n".join(f"#{at} {whole[at]}" for at in wrong[0][2])

    # The checker would notice lost commits.
    last_read.facts = [("list", key, ()) for key in keys]
    assert checker.check([*history, last_read])
