"""A database larger than the memory budget, beside plain SQLite with the same cache and beside a node that has all in memory.

It needs four times the database on the disk. Rows have 100 bytes. "Cold": the system has forgotten the files just before. Plain SQLite
runs in the process that asks, in WAL mode with a sync for each commit; the node's figures include a round trip over TCP.
With --changes: load, CREATE INDEX, UPDATE and VACUUM of a whole table, on three nodes. That needs 8 times the table on the disk for each node.
"""

from __future__ import annotations

import os
import random
import shutil
import sqlite3
import subprocess
import threading
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, suppress
from functools import partial
from pathlib import Path
from statistics import median

import large_changes
from driver import OUT, Bench, Build, Figures, Parser, Results, ratio
from harness import Cluster, Node, Unavailable, probes

ROWS_PER_MIB = 9472
INSERT = "WITH RECURSIVE k(n) AS (VALUES(1) UNION ALL SELECT n + 1 FROM k WHERE n < {}) INSERT INTO load(value) SELECT randomblob(100) FROM k"


def arguments(parser: Parser) -> None:
    parser.shared(runs=1, seconds=5, c_lacks="memory budget", data=OUT)
    parser.set_defaults(default_builds=[shutil.which("dqlite-node") or "dist"])
    parser.number("--mib", 10240, "the size of the database")
    parser.number("--memory", 256, "the budget in MiB")
    parser.number("--operations", 10_000_000, "random updates and reads")
    parser.number("--pairs", 5, "turns in the comparisons of latencies")
    parser.flag("--changes", "measure large transactions instead")
    parser.number("--nodes", 3, "with --changes")


def forget(*paths: Path) -> None:
    for path in paths:
        with suppress(FileNotFoundError), path.open("rb") as file:
            os.fdatasync(file)
            os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)


def disk_latency_us(path: Path) -> float:
    def timed(slot: int) -> float:
        began = time.perf_counter()
        os.pread(file.fileno(), 4096, slot * 4096)
        return (time.perf_counter() - began) * 1e6

    forget(path)
    with path.open("rb") as file:
        slots = range(path.stat().st_size // 4096)
        return median(map(timed, random.sample(slots, min(5000, len(slots)))))


def disk_copy_rate(path: Path, copy: Path) -> float:
    forget(path)
    began = time.monotonic()
    subprocess.run(["dd", f"if={path}", f"of={copy}", "bs=1M", "conv=fdatasync", "status=none"], check=True)
    rate = path.stat().st_size / 1e6 / (time.monotonic() - began)
    copy.unlink()
    return rate


class Large:
    def __init__(self, bench: Bench, cluster: Cluster) -> None:
        self.bench, self.options, self.cluster, cluster.patience = bench, bench.options, cluster, 600
        self.keys, self.file, self.node = self.options.mib * ROWS_PER_MIB, cluster.folder / "load.db", cluster.new()
        self.load = partial(bench.load, timeout=None, keys=self.keys, seconds=self.options.seconds, warmup=1)

    def start(self, node: Node, *options: str) -> Node:
        return self.cluster.start(node, "--metrics", self.cluster.metrics_address(self.cluster.number(node)), *options)

    def forget(self) -> None:
        forget(*self.node.directory.iterdir())

    def measured(self, words: str) -> tuple[Figures, dict[str, float]]:
        """A load on the node, and what its metrics have grown by."""
        before, figures = self.cluster.metrics(1), self.load(self.node.address, words)
        return figures, {name: value - before.get(name, 0) for name, value in self.cluster.metrics(1).items()}

    def restart(self, is_cold: bool) -> float:
        """Kills the node. Returns the seconds from its next start to the answer to a query."""
        self.node.kill()
        if is_cold:
            self.forget()
        began = time.monotonic()
        self.start(self.node).open("load").query("SELECT max(key) FROM load")
        return time.monotonic() - began

    def bring_in(self) -> Results:
        with closing(sqlite3.connect(self.file)) as db:
            db.executescript(f"PRAGMA journal_mode = OFF; CREATE TABLE load(key INTEGER PRIMARY KEY, value BLOB); {INSERT.format(self.keys)}")
            db.execute("PRAGMA journal_mode = WAL")
        program, began = self.cluster.program, time.monotonic()
        words = ["--new", str(self.node.directory), "--address", self.node.address, "--memory", str(self.options.memory), f"load={self.file}"]
        peak = probes.peak_of(["env", f"LD_LIBRARY_PATH={program.environment['LD_LIBRARY_PATH']}", *program.command, "restore", *words])
        yield f"import of {self.file.stat().st_size >> 20:,} MiB", {"seconds": time.monotonic() - began, "peak MiB": peak}
        self.start(self.node)

    def beside_memory(self) -> Results:
        """On rows that fit the cache."""
        other, load = self.start(self.cluster.new(), "--new-cluster"), partial(self.load, keys=self.options.memory // 2 * ROWS_PER_MIB)
        load(other.address, "fill=1 reads=100")
        load(self.node.address, "reads=100")
        for what, words, counted, figure in [("point reads that hit, p50", "reads=100", "reads", "p50_ms"),
                                             ("a lone writer beside spills and snapshots, p99", "", "commits", "p99_ms")]:
            sides = {"with a budget": self.node.address, "all in memory": other.address}
            found = self.bench.turns(what, sides, partial(load, words=words, connections=1), self.options.pairs)
            ours, base = ([it[counted][figure] for it in runs] for runs in found.values())
            yield what, {"µs": median(ours) * 1000, "relative to all in memory": ratio(ours, base)}
        other.kill()

    def beside_plain(self) -> Results:
        for what, counted, words in [("1 reader", "reads", "connections=1 reads=100"), ("64 readers", "reads", "connections=64 reads=100"),
                                     ("1 writer", "commits", "connections=1"), ("16 writers", "commits", "connections=16")]:
            forget(self.file)
            plain = self.load([self.bench.sqlite_load, self.file], words, cache_mib=self.options.memory)[counted]["per_second"]
            self.forget()
            figures, grown = self.measured(words)
            yield f"{what}, cold", {"per second": figures[counted]["per_second"], "p50 µs": figures[counted]["p50_ms"] * 1000, "plain SQLite per second": plain}
            if what == "64 readers":
                share = grown['dqlite_loop_turn_seconds_bucket{le="0.008388608"}'] / grown["dqlite_loop_turn_seconds_count"]
                yield "turns of the loop meanwhile", {"% within 8.4 ms": f"{share * 100:.3f}"}
        self.file.unlink()

    def misses(self) -> Results:
        """A disk's latency changes from one moment to the next, so the node's own clock says how long it waited."""

        def microseconds(keys: Callable[[], int]) -> tuple[float, float]:
            self.forget()
            figures, grown = self.measured(f"keys={keys()} connections=1 reads=100 warmup=0")
            waited = grown["dqlite_page_read_seconds_sum"] / figures["reads"]["count"]
            return (1 / figures["reads"]["per_second"] - waited) * 1e6, waited * 1e6

        # With another number of keys the load draws other ones.
        sides = {"misses": lambda: random.randrange(self.keys * 9 // 10, self.keys), "hits": lambda: 1000}
        (missed, waited), (hit, _) = (map(median, zip(*runs)) for runs in self.bench.turns("point reads", sides, microseconds, self.options.pairs).values())
        yield "point reads that miss, mean", {"µs more than a hit": missed - hit, "µs in system calls that read the page": waited}
        yield "the disk's own latency", {"p50 µs": disk_latency_us(self.node.directory / "pages")}

    def endure(self) -> Results:
        figures, grown = self.measured(f"connections=64 reads=50 commits={self.options.operations // 2}")
        count, now = figures["commits"]["count"] + figures["reads"]["count"], self.cluster.metrics(1)
        peak = probes.status_mib(self.node.pid, "VmHWM")
        yield "random updates and reads by 64 clients", {"operations": count, "per second": count / figures["seconds"], "peak MiB": peak}
        log, pages, tables = (grown[f'dqlite_written_bytes_total{{use="{use}"}}'] for use in ("log", "pages", "snapshot"))
        mean = grown["dqlite_snapshot_seconds_sum"] / snapshots if (snapshots := grown["dqlite_snapshot_seconds_count"]) else None
        yield "their snapshots", {"seconds each": mean, "bytes with the pages, relative to the log": (pages + tables) / log}
        size = now["dqlite_page_file_bytes"] / now['dqlite_database_bytes{database="load"}']
        yield "the page file afterwards", {"relative to the data": f"{size:.3f}"}
        yield "first answer after a crash", {"seconds": self.restart(False), "seconds, cold": self.restart(True)}

    def transfer(self) -> Results:
        peer, wanted = self.cluster.new(), self.cluster.metrics(1)
        self.forget()
        began = time.monotonic()
        self.start(peer, "--join", self.node.address, "--memory", str(self.options.memory))
        while self.cluster.metrics(peer).get("dqlite_applied_index", 0) < wanted["dqlite_applied_index"] and time.monotonic() < began + 3600:
            time.sleep(0.5)
        rate = wanted['dqlite_database_bytes{database="load"}'] / 1e6 / (time.monotonic() - began)
        yield "a peer gets and checks all of it, cold", {"MB/s": rate, "peak MiB": probes.status_mib(peer.pid, "VmHWM")}
        self.cluster.program.require("remove", "--servers", self.node.address, peer.address)
        self.cluster.empty(peer)
        yield "the disk's own speed: a copy of the page file", {"MB/s": disk_copy_rate(self.node.directory / "pages", self.file)}

    def bulk_load(self) -> Results:
        db, loaded, began, mib = self.node.open("load"), threading.Event(), time.monotonic(), self.options.mib // 2

        def insert() -> None:
            for done in range(0, 2 * mib, 10):
                if done >= mib:
                    loaded.set()
                db.execute(INSERT.format(10 * ROWS_PER_MIB))

        with ThreadPoolExecutor(1) as thread, self.node:
            (inserts := thread.submit(insert)).add_done_callback(lambda _: loaded.set())
            loaded.wait()
            if inserts.done():
                inserts.result()
            figures = {"MiB/s": mib / (time.monotonic() - began), "peak MiB": probes.status_mib(self.node.pid, "VmHWM")}
            time.sleep(random.random())
            figures["seconds to the first answer after a crash in it, cold"] = self.restart(True)
        with suppress(Unavailable):
            inserts.result()
        yield f"bulk load of {mib:,} MiB, 10 in a transaction", figures


def run(bench: Bench) -> None:
    def measure(build: Build) -> Results:
        with bench.servers(build, LIBDQLITE_SERVER_REFRESH_MS="200") as cluster:
            if bench.options.changes:
                yield from large_changes.measure(cluster, bench.options.mib * ROWS_PER_MIB, bench.options.memory, bench.options.nodes)
                return
            it = Large(bench, cluster)
            for part in (it.bring_in, it.beside_memory, it.beside_plain, it.misses, it.endure, it.transfer, it.bulk_load):
                yield from part()

    bench.compare(measure)
