"""What a backup costs the writers of a node, and the node's memory; and whether a cluster made from it has the same rows.

The node's table has more than 1 GiB by default, so that the page that SQLite locks is in it. Writers replace rows all the time, and the
node makes no snapshots, which would come by chance. The first backup is made at a stretch: how much does the node's memory grow? The
second is halted and continued in turns: how many commits are there with and without it? The first becomes a node of its own; a
backup of that is compared with it row by row.

Without writers a backup runs at full speed. So one more is made after they have ended, and the last one beside a client that commits
so rarely that the backup speeds up in between: how long do those commits take, with and without it?
"""

from __future__ import annotations

import itertools
import shutil
import signal
import sqlite3
import statistics
import subprocess
import tempfile
import time
from collections.abc import Callable
from contextlib import closing
from functools import partial
from pathlib import Path

from driver import OUT, Bench, Build, Figures, Parser, Results
from harness import Cluster, Failure, Node, Process, probes

ROW_BYTES = 3600
# The pause between rare commits: a backup needs at most 0.5 s to find that nobody writes.
RARE_SECONDS = 0.7


def arguments(parser: Parser) -> None:
    parser.shared(runs=1, seconds=1.5, c_lacks="dqlite-node backup, and no metrics that count its commits", data=OUT)
    parser.number("--mib", 1100, "the size of the table")
    parser.number("--connections", 16, "writers")
    parser.number("--pairs", 12, "turns with and without the backup")
    parser.add_argument("--to", type=Path, default=OUT, help="where the backups are")


def growth(backup: Process, pid: int) -> Figures:
    before = largest = probes.status_mib(pid, "VmRSS")
    began = time.monotonic()
    while backup.is_running():
        largest = max(largest, probes.status_mib(pid, "VmRSS"))
        time.sleep(0.05)
    if backup.exit_status():
        raise Failure(f"the backup failed: {backup.output()}")
    return {"MiB that the node grows": largest - before, "seconds": time.monotonic() - began}


def rates(bench: Bench, cluster: Cluster, backup: Process) -> Figures:
    """Commits per second while the backup goes on, and while it is halted: pairs of neighbours."""

    def commits() -> tuple[float, float]:
        return cluster.metrics(1)["dqlite_commits_total"], time.monotonic()

    found = []
    for then in [signal.SIGSTOP, signal.SIGCONT] * bench.options.pairs:
        before, began = commits()
        time.sleep(bench.options.seconds)
        after, ended = commits()
        found.append((after - before) / (ended - began))
        backup.send_signal(then)
    if not backup.is_running():
        raise Failure("the backup ended too early to be compared")
    backup.kill()
    beside, alone = statistics.mean(found[::2]), statistics.mean(found[1::2])
    return {"commits/s alone": alone, "commits/s beside a backup": beside, "% lost": 100 * (1 - beside / alone) if alone else None}


def rare_commits(node: Node, start: Callable[[], Process]) -> Figures:
    with closing(node.open("rare")) as db:

        def commit() -> float:
            time.sleep(RARE_SECONDS)
            began = time.monotonic()
            db.execute("INSERT INTO t VALUES(1)")
            return 1000 * (time.monotonic() - began)

        db.execute("CREATE TABLE t(a)")
        backup = start()
        beside = [commit()]
        while backup.is_running():
            beside.append(commit())
        if backup.exit_status():
            raise Failure(f"the backup failed: {backup.output()}")
        alone = [commit() for _ in beside]
    return {"median ms alone": statistics.median(alone), "median ms beside a backup": statistics.median(beside),
            "longest ms alone": max(alone), "longest ms beside a backup": max(beside)}


def differences(*paths: Path) -> tuple[int, int]:
    """Compares the tables of two SQLite files row by row; returns how many rows there are, and how many differ."""
    cursors = [sqlite3.connect(f"file:{path}?mode=ro", uri=True).execute("SELECT rowid, key, value FROM load ORDER BY rowid") for path in paths]
    differ = [first != second for first, second in itertools.zip_longest(*cursors)]
    return len(differ), sum(differ)


def measure(bench: Bench, build: Build) -> Results:
    rows = bench.options.mib * 256
    with bench.servers(build) as servers, tempfile.TemporaryDirectory(prefix="backup-", dir=bench.options.to.resolve()) as to:
        with bench.hosts(build, "snapshot=100000000,100000000", metrics=True) as cluster:
            node, over, table = cluster[1], cluster.folder / "over", f"keys={rows} value={ROW_BYTES}"
            start = partial(servers.spawn, "backup", *servers.program.command, "backup", "--servers", node.address, "--all")
            bench.load(node.address, table, fill=1, connections=1, seconds=0.1)
            with bench.loading(node.address, table, connections=bench.options.connections, warmup=0, until=over):
                time.sleep(2 * bench.options.seconds)
                yield "a backup at a stretch", growth(start(f"{to}/0"), node.pid)
                yield "writers", rates(bench, cluster, start(f"{to}/1"))
                over.touch()
            yield "a backup without writers", growth(start(f"{to}/2"), node.pid)
            shutil.rmtree(f"{to}/2")
            yield "rare commits", rare_commits(node, partial(start, f"{to}/2"))
            shutil.rmtree(f"{to}/2")
        servers.patience = 1800
        restored, command = servers.new(), partial(subprocess.run, env=servers.program.environment, stdout=subprocess.DEVNULL, check=True)
        command([*servers.program.command, "restore", "--new", restored.directory, "--address", restored.address, f"{to}/0"])
        command([*servers.program.command, "backup", "--servers", servers.start(restored).address, "--all", f"{to}/again"])
        count, wrong = differences(Path(to, "0/load"), Path(to, "again/load"))
    yield "restored", {"rows compared": count, "rows that differ": wrong}
    if wrong or count != rows:
        raise Failure(f"{rows} equal rows expected, found {count}, of which {wrong} differ")


def run(bench: Bench) -> None:
    bench.compare(partial(measure, bench))
