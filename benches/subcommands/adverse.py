"""What a writer and a reader see under slow syncs, stalls, pauses, a processor quota and packet loss.

Each condition runs on three voters with default settings, with and without the loss of their leader. All clusters of a run work side by
side, each in its own network namespace, which needs root. A BUILD may also be A+B+C, as in `cluster`. The logs of the nodes and clients
stay in target/bench/adverse. The nodes run in tools/host.c, on the same SQLite. Their data is in /dev/shm, so that the clusters share
no disk; allow 5 GiB for it.

The writer inserts one numbered row at a time, and the reader selects the highest number. Each waits 0.2 s between requests, and 60 s
for an answer. After an error it looks for the leader again, and repeats nothing.

  slow syncs, stalls   A preloaded library delays fsync, fdatasync and C's synchronous io_submit, the last outside C's event loop.
  all disks stall      Episodes are 10 to 30 s apart, at the same times for all libraries.
  pauses               The same, with SIGSTOP.
  quota                Each node has a cgroup with 1 ms of processor time in every 500 ms, which is less than this load needs.
  packet loss          nft drops packets between the nodes, in both directions. Clients lose none.
  leader killed        It gets SIGKILL after a fifth of the run, and stays down. That is between two writes, so it leaves none in doubt.

At the end the fault is lifted, waiting requests finish, and the table is read, which must succeed within 60 s.

The first build must keep every acknowledged write, commit none that it has refused, not crash, and leave no more writes in doubt than C.
"""

from __future__ import annotations

import itertools
import re
import shutil
import sys
import tempfile
import time
from collections import Counter
from collections.abc import Callable, Iterator
from concurrent.futures import FIRST_EXCEPTION, ThreadPoolExecutor, wait
from contextlib import ExitStack, closing, contextmanager, suppress
from dataclasses import dataclass
from datetime import datetime, timezone
from pathlib import Path
from random import Random
from threading import Event

from conditions import CONDITIONS, Condition, IsolatedCluster, sync_flag
from driver import OUT, Bench, Build, Figures, Parser, Table, machine, pages
from harness import Client, Cluster, Failure, Node, compile_shim, slow_syncs
from harness.namespaces import NetworkNamespace

LOGS = OUT / "adverse"
# Seconds between an answer and the client's next request.
PACE = 0.2
# Seconds that a client waits for a node to say who leads.
PROBE_TIMEOUT = 2
# Seconds before a run: a node that has just started prepares segments, and may hold back its vote.
SETTLE = 3
# SQLITE_BUSY, its extended codes and SQLITE_IOERR_NOT_LEADER, which promise that nothing was written.
REFUSALS = {"5", "261", "517", "773", "10250"}
# In the manual, whatever the builds' folders are called.
LABELS = ["this library", "C"]
# The rows of the manual's table, which include each kind of loss. The data file has all.
IN_MANUAL = {
    "syncs of 1.5 s, leader killed",
    "1 sync in 100 stalls for 12 s",
    "all disks stall for 12 s",
    "each node pauses for 5 s",
    "quota of 0.2% of a core",
    "30% packet loss, leader killed",
}


def arguments(parser: Parser) -> None:
    parser.shared(runs=3, seconds=100, builds="dist sid", runtime="sid", data=Path("/dev/shm"))
    parser.only()
    parser.number("--seed", 1, "of the first run's stalls and pauses")
    parser.flag("--write", "update docs/reference/benchmarks.md and docs/data/adverse.csv")


@dataclass(frozen=True)
class Row:
    condition: Condition
    loses_leader: bool

    @property
    def name(self) -> str:
        return self.condition.name + ", leader killed" * self.loses_leader


class PacedClient:
    """Sends numbered requests to the leader, and looks for it again after an error. No request is repeated."""

    def __init__(self, cluster: Cluster, name: str) -> None:
        self._cluster, self._log = cluster, cluster.folder / f"{name}.log"
        # By the request's number: the time of its success, or the code of its error.
        self.successes: dict[int, float] = {}
        self.errors: dict[int, str] = {}

    def run(self, request: Callable[[Client, int], object], over: Event, leaves: Callable[[Node], bool] = lambda _: False) -> None:
        """After each success, `leaves` says whether to give that node up."""
        numbers = itertools.count()
        while not over.wait(PACE):
            if node := next(filter(self._leads, self._cluster.running()), None):
                with suppress(Failure), closing(Client(node.address)) as client:
                    client.call("open", filename="app")
                    while self._attempt(request, client, next(numbers)) and not over.wait(PACE) and not leaves(node):
                        pass

    def longest_pause(self, began: float, end: float) -> float:
        times = [began, *(it for it in self.successes.values() if it < end), end]
        return max(later - earlier for earlier, later in zip(times, times[1:]))

    def _leads(self, node: Node) -> bool:
        with suppress(Failure), closing(Client(node.address, PROBE_TIMEOUT)) as client:
            return client.call("leader")["id"] == node.id
        return False

    def _attempt(self, request: Callable[[Client, int], object], client: Client, number: int) -> bool:
        began = time.monotonic()
        try:
            request(client, number)
        except Failure as error:
            self.errors[number] = str(error.code or "no answer")
            with self._log.open("a") as log:
                print(f"{datetime.now(timezone.utc).isoformat()} request {number}, after {time.monotonic() - began:.1f} s: {error}", file=log)
            return False
        self.successes[number] = time.monotonic()
        return True


class Trial:
    """One cluster under one condition."""

    def __init__(self, row: Row, cluster: Cluster, network: NetworkNamespace, chance: Random) -> None:
        self._row, self._cluster, self._network, self._chance = row, cluster, network, chance
        self._writer, self._reader = PacedClient(cluster, "writer"), PacedClient(cluster, "reader")
        self._killed: Node | None = None

    def measure(self, began: float, seconds: float, over: Event) -> Figures:
        with self._network.entered():
            self._run_clients(began + seconds / 5, over)
            crashed = [node for node in self._cluster if node is not self._killed and not node.is_running()]
            stored = self._stored_writes(crashed)
        writer, reader, end = self._writer, self._reader, began + seconds
        refused = {number for number, code in writer.errors.items() if code in REFUSALS}
        return {
            "commits": sum(it < end for it in writer.successes.values()),
            "in doubt": len(writer.errors) - len(refused),
            "write errors": list(writer.errors.values()),
            "write pause": writer.longest_pause(began, end),
            "reads": sum(it < end for it in reader.successes.values()),
            "read errors": list(reader.errors.values()),
            "read pause": reader.longest_pause(began, end),
            "leaders killed": int(self._killed is not None),
            "defects": {
                "crashed nodes": len(crashed),
                "clusters that did not recover": int(stored is None),
                "missing acknowledged writes": 0 if stored is None else len(writer.successes.keys() - stored),
                "refused but committed writes": len(refused & (stored or set())),
            },
        }

    def _run_clients(self, kill_time: float, over: Event) -> None:
        def kills(leader: Node) -> bool:
            # Between two writes: one in flight would be in doubt on any library, by chance.
            if self._row.loses_leader and not self._killed and time.monotonic() >= kill_time:
                self._killed = leader
                leader.kill()
            return leader is self._killed

        condition = self._row.condition
        groups = condition.groups(self._cluster)
        with ThreadPoolExecutor(len(groups) + 2) as threads:
            tasks = [threads.submit(condition.impose, nodes, Random(self._chance.random()), over) for nodes in groups]
            tasks.append(threads.submit(self._writer.run, lambda client, number: client.execute("INSERT INTO t VALUES(?)", [number]), over, kills))
            tasks.append(threads.submit(self._reader.run, lambda client, _: client.query("SELECT max(n) FROM t"), over))
            wait(tasks, return_when=FIRST_EXCEPTION)
            over.set()
        for task in tasks:
            task.result()

    def _stored_writes(self, crashed: list[Node]) -> set[object] | None:
        """None if the cluster does not answer, although the fault has ended."""
        with suppress(Failure):
            for node in crashed:
                self._cluster.start(node)
            return {number for [number] in self._cluster.query("SELECT n FROM t")}
        return None


@contextmanager
def prepared(row: Row, build: Build, seed: int, shim: Path) -> Iterator[Trial]:
    chance = Random(seed)
    with ExitStack() as stack:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="bench-")))
        stack.callback(keep_logs, folder, row.name, build.name, f"seed {seed}")
        network = stack.enter_context(closing(NetworkNamespace.create()))
        cluster = stack.enter_context(IsolatedCluster(build.parts[0].host, folder=folder))
        with network.entered():
            for number, part in zip((1, 2, 3), itertools.cycle(build.parts)):
                directory = folder / f"node{number}"
                variables = slow_syncs.variables(shim, sync_flag(directory), *row.condition.syncs, seed=chance.getrandbits(31))
                # C would trace every request.
                cluster.add(directory, host=part.host, environment=variables if part.is_c else {**variables, "LIBDQLITE_TRACE": "2"})
            cluster.execute("CREATE TABLE IF NOT EXISTS t(n INTEGER PRIMARY KEY)")
        yield Trial(row, cluster, network, chance)


def keep_logs(folder: Path, *names: str) -> None:
    kept = LOGS.joinpath(*(re.sub(r"\W+", "-", name).strip("-") for name in names))
    shutil.rmtree(kept, ignore_errors=True)
    kept.mkdir(parents=True)
    for log in folder.glob("*.log"):
        shutil.copy(log, kept)


def side_by_side(cells: list[tuple[Row, Build]], seconds: float, seed: int, shim: Path) -> list[Figures]:
    with ExitStack() as stack:
        with ThreadPoolExecutor(8) as threads:
            trials = list(threads.map(lambda cell: stack.enter_context(prepared(cell[0], cell[1], seed, shim)), cells))
        time.sleep(SETTLE)
        print(f"seed {seed}: {len(trials)} clusters run for {seconds:g} s", file=sys.stderr)
        threads, over, began = stack.enter_context(ThreadPoolExecutor(len(trials))), Event(), time.monotonic()
        try:
            tasks = [threads.submit(trial.measure, began, seconds, over) for trial in trials]
            over.wait(began + seconds - time.monotonic())
        finally:
            over.set()
        return [task.result() for task in tasks]


def summary(runs: list[Figures]) -> Figures:
    """The sums of all runs, and the longest pauses of any."""
    found: Figures = {name: sum(run[name] for run in runs) for name in ("commits", "in doubt", "reads", "leaders killed")}
    for kind in ("write", "read"):
        found[f"longest {kind} pause, s"] = f"{max(run[f'{kind} pause'] for run in runs):.1f}"
    for name in ("write errors", "read errors", "defects"):
        counts: Counter[str] = sum((Counter(run[name]) for run in runs), Counter())
        found[name] = "; ".join(f"{what}: {count}" for what, count in sorted(counts.items())) or "none"
    return found


def publish(bench: Bench, results: dict[str, list[Figures]]) -> None:
    """`results` has each row's `summary` for each build."""
    options = bench.options
    labels = LABELS if options.write else list(bench.sides)
    brief = ["commits", "in doubt", "longest write pause, s", "longest read pause, s"]
    columns = [*brief, "write errors", "read errors", "reads", "leaders killed", "defects"]
    full, short, defects = Table("condition", "library", *columns, texts=2), Table("condition", *brief, live=False), []
    for name, sides in results.items():
        if name in IN_MANUAL or not options.write:
            short.row(name, *(" / ".join(str(side[it]) for side in sides) for it in brief))
        for label, build, side in zip(labels, bench.builds, sides):
            full.row(name, label, *(side[it] for it in columns))
            if side["defects"] != "none":
                defects.append(f"- {name}, {label}: {side['defects']}")
                bench.target(build, f"{name}: {side['defects']}", False)
            if build.is_c:
                bench.target(bench.builds[0], f"{name}: no more writes in doubt than {label}", sides[0]["in doubt"] <= side["in doubt"])
    verdict = "\n".join(["Defects:\n", *defects]) if defects else "No acknowledged write was missing, no refused write was committed, and no node crashed."
    text = f"{options.runs} runs of {options.seconds:g} s each. Each cell has {' / '.join(labels)}.\n\n{short}\n\n{verdict}"
    print(f"\n{text}")
    if options.write:
        pages.write_section("adverse", f"{machine.description()}.\n{text}\n")
        pages.write_data("adverse", str(full))


def run(bench: Bench) -> None:
    options = bench.options
    if options.write and (options.only or [build.is_c for build in bench.builds] != [False, True]):
        bench.refuse("--write needs all conditions, and two builds: this one and C")
    rows = [row for condition in CONDITIONS for row in (Row(condition, False), Row(condition, True)) if bench.wants(row.name)]
    if not rows:
        return
    machine.allow_open_files(4096)
    # Compiles the hosts before several threads need them.
    _ = [part.host for build in bench.builds for part in build.parts]
    shim = compile_shim(slow_syncs.SOURCE, bench.work)
    runs: dict[tuple[Row, Build], list[Figures]] = {(row, build): [] for row in rows for build in bench.builds}
    for seed in range(options.seed, options.seed + options.runs):
        for (row, build), figures in zip(runs, side_by_side(list(runs), options.seconds, seed, shim)):
            bench.log(row.name, build.label, {**figures, "seed": seed})
            runs[row, build].append(figures)
    publish(bench, {row.name: [summary(runs[row, build]) for build in bench.builds] for row in rows})
