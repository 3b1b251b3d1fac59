"""Processes that are both node and writer are killed, paused and stopped. What they were told must be strictly serialisable."""

import itertools
import json
import math
import time
from collections import Counter, defaultdict
from contextlib import closing, suppress

from harness import Process, free_address, until
from histories import checker

# `Retry` promises that nothing was committed. `Failed` is missing: none of these transactions would fail on a file.
OUTCOMES = {"Ok": checker.OK, "Retry": checker.FAILED, "MayHaveCommitted": checker.UNKNOWN}


class Writer(Process):
    def stop(self):
        self._process.stdin.close()
        assert self._process.wait(120) == 0


class Writers:
    """Four processes on three directories: the first and the last share one."""

    def __init__(self, program, server, folder, seed):
        self.program, self.server, self.folder = program, server, folder
        self.peers = [free_address() for _ in range(3)]
        self.processes = [Writer([], {}, folder / f"writer{n}.log") for n in range(4)]
        self.runs, self.next_run = {}, itertools.count(1000 * seed)
        self.file = folder / "history"
        self.file.touch()

    def close(self):
        for process in self.processes:
            process.kill()

    def start(self, processes):
        for process in processes:
            n, self.runs[process] = self.processes.index(process) % 3, next(self.next_run)
            arguments = [self.folder / f"data{n}", self.peers[n], ",".join(self.peers), self.file, str(self.runs[process])]
            process.launch([self.program, *arguments], self.server.environment)
        self.wait_for_commits()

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

    def lose_quorum(self):
        """Returns whether a commit has been left in doubt."""
        leading = self.at_leader()
        others = [process for process in self.processes if process not in leading]
        for process in others:
            process.kill()
        offset = self.file.stat().st_size
        until("failures without a leader", lambda: sum(event.get("code", 0) & 0xFF == 10 for event in self.events(offset)) >= 2 * len(leading))
        self.start(others)
        return any(event.get("outcome") == "MayHaveCommitted" for event in self.events())


def transactions(events):
    """A transaction without an end was in a process that was killed."""
    ends = {event["id"]: (at, event) for at, event in enumerate(events) if "outcome" in event}
    for begin, event in enumerate(events):
        if "appends" in event:
            end, result = ends.get(event["id"], (math.inf, {"outcome": "MayHaveCommitted"}))
            assert result["outcome"] in OUTCOMES and result.get("by_pragma", result["outcome"]) == result["outcome"], result
            facts = [("list", key, tuple(values)) for key, values in result.get("lists", ())]
            facts += [("append", key, event["id"]) for key in event["appends"]]
            yield checker.Transaction(event["run"], begin, end, OUTCOMES[result["outcome"]], facts)


def test_histories_of_embedded_writers_are_strictly_serialisable(examples, server, folder, seed, chance):
    with closing(Writers(examples / "history_writer", server, folder, seed)) as writers:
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
        for fault in chance.sample(faults, len(faults)):
            server.wait_until_healthy(writers.peers)
            fault()
        servers, lists = ",".join(writers.peers), defaultdict(list)
        assert server.sql(servers, "PRAGMA integrity_check") == ["ok"]
        before_last_read = len(list(writers.events())) - 0.5
        for row in server.sql(servers, "SELECT key, value FROM items ORDER BY rowid"):
            key, value = map(int, row.split(","))
            lists[key].append(value)
    assert not any("panicked" in process.log() for process in everyone)

    events = list(writers.events())
    history = list(transactions(events))
    keys = {key for event in events for key in event.get("appends", ())}
    last_read = checker.Transaction(0, before_last_read, len(events), checker.OK, [("list", key, tuple(lists[key])) for key in keys])
    print(Counter(event["outcome"] for event in events if "outcome" in event))
    assert checker.check([*history, last_read]) == []

    # The checker would notice lost commits.
    last_read.facts = [("list", key, ()) for key in keys]
    assert checker.check([*history, last_read])
