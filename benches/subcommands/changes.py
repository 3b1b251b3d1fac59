"""The change feed beside one node: its lag under 16 writers, its latency, its memory, its work per commit, and the rows it omits.

Also PRAGMA dqlite_wait: how soon it returns, and what waiting connections cost. Takes about a minute on a release build.
"""

from __future__ import annotations

import statistics
import subprocess
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager

from driver import Bench, Build, Figures, Parser, Results
from driver.machine import allow_open_files, proc_number, thread_seconds
from harness import Client, Cluster, Failure, retry

TABLE = "CREATE TABLE IF NOT EXISTS t(id INTEGER PRIMARY KEY, a)"
FILL = "WITH n(i) AS (VALUES(1) UNION ALL SELECT i + 1 FROM n WHERE i < ?) INSERT INTO t(a) SELECT hex(randomblob(50)) FROM n"
FILL_ROWS = 100_000
PRODUCERS = 8
# Drops the feed's lines up to that of a table's creation, faster than Python could read them.
CONSUMER = ["grep", "--max-count=1", "--fixed-strings", "--quiet", '"table":"last"']


def arguments(parser: Parser) -> None:
    parser.shared(runs=1, seconds=10, c_lacks="change feed")
    parser.number("--rows", 1_000_000, "deleted rows; the large table has three times as many")
    parser.number("--commits", 1000, "of one row each")
    parser.number("--waiters", 10_000, "idle connections")


def spread(latencies: list[float]) -> Figures:
    return {"latency ms": statistics.median(latencies), "p99 ms": statistics.quantiles(latencies, n=100)[-1]}


class Feed:
    def __init__(self, process: subprocess.Popen[bytes]) -> None:
        assert process.stdout
        self.pid, self._output = process.pid, process.stdout
        self.skip_commit()

    def skip_commit(self) -> None:
        for line in self._output:
            if line.startswith(b'{"op":"commit"'):
                return
        raise Failure("the feed has ended")

    def count_insertions(self) -> int:
        """Reads up to the creation of the table `last`."""
        count = 0
        for line in self._output:
            if b'"table":"last"' in line:
                return count
            count += line.startswith(b'{"op":"insert"')
        raise Failure("the feed has ended")

    @contextmanager
    def consumed(self, db: Client) -> Iterator[list[float]]:
        """Reads along during the block. Then the list gets the seconds that the feed needs for the rest."""
        with subprocess.Popen(CONSUMER, stdin=self._output) as consumer:
            lag: list[float] = []
            try:
                yield lag
                ended = time.monotonic()
                db.execute("CREATE TABLE last(a)")
                if consumer.wait():
                    raise Failure("the feed has ended")
                lag.append(time.monotonic() - ended)
            finally:
                consumer.kill()


class Loads:
    def __init__(self, cluster: Cluster) -> None:
        self._program, self._folder, self._node = cluster.program, cluster.folder, cluster.add()

    def database(self, name: str, rows: int = 0) -> Client:
        retry("a leader", lambda: self._node.open(name).execute(TABLE))
        db = self._node.open(name)
        for done in range(0, rows, FILL_ROWS):
            db.execute(FILL, [min(FILL_ROWS, rows - done)])
        return db

    @contextmanager
    def feed(self, name: str) -> Iterator[Feed]:
        command = [*self._program.command, "changes", "--servers", self._node.address, "--state", str(self._folder / f"state-{name}"), name]
        with subprocess.Popen(command, env=self._program.environment, stdout=subprocess.PIPE) as process:
            try:
                yield Feed(process)
            finally:
                process.kill()

    def writers(self, bench: Bench) -> Results:
        def rate() -> float:
            return bench.load(self._node.address, connections=16, seconds=bench.options.seconds, warmup=0.5)["commits"]["per_second"]

        db, alone = self.database("load"), rate()
        with self.feed("load") as feed, feed.consumed(db) as lag:
            beside = rate()
        yield "16 writers", {"commits/s": beside, "commits/s without a feed": alone, "ms behind at the end": lag[0] * 1000}

    def single_rows(self, name: str, rows: int, commits: int) -> Results:
        """The latency runs from the response to the commit line. The pause lets the node send each commit at once."""
        db, latencies = self.database(name, rows), []
        with self.feed(name) as feed:
            cpu, read = thread_seconds(feed.pid), proc_number(feed.pid, "io", "rchar")
            for commit in range(commits):
                db.execute("UPDATE t SET a = hex(randomblob(50)) WHERE id = ?", [commit * 7919 % rows + 1])
                responded = time.monotonic()
                feed.skip_commit()
                latencies.append((time.monotonic() - responded) * 1000)
                time.sleep(0.003)
            cpu, read = thread_seconds(feed.pid) - cpu, proc_number(feed.pid, "io", "rchar") - read
        yield f"one row of {rows:,}", {**spread(latencies), "processor µs per commit": cpu / commits * 1e6, "KiB read per commit": read / commits / 1024}

    def deletion(self, rows: int) -> Results:
        db = self.database("deletion", rows)
        with self.feed("deletion") as feed:
            with feed.consumed(db) as lag:
                db.execute("DELETE FROM t WHERE id > 0")
            yield f"{rows:,} rows deleted", {"seconds": lag[0], "peak MiB": proc_number(feed.pid, "status", "VmHWM") / 1024}

    def queue(self, jobs: int) -> Results:
        """Producers insert rows, and workers delete them. A commit that merges a row's insertion and deletion shows neither."""

        def repeat(sql: str) -> None:
            client = self._node.open("queue")
            for _ in range(jobs):
                client.execute(sql)

        # With a reused key, a deletion and an insertion would merge into an update.
        statements = ["INSERT INTO t VALUES(random(), 0)", "DELETE FROM t WHERE id = (SELECT min(id) FROM t)"] * PRODUCERS
        db = self.database("queue")
        with ThreadPoolExecutor(len(statements) + 1) as pool, self.feed("queue") as feed:
            seen = pool.submit(feed.count_insertions)
            list(pool.map(repeat, statements))
            db.execute("CREATE TABLE last(a)")
            omitted = 1 - seen.result() / (PRODUCERS * jobs)
        yield f"a queue with {PRODUCERS} producers and as many workers", {"% of insertions omitted": 100 * omitted}

    def waits(self, count: int, commits: int) -> Results:
        """The latency runs from the writer's response to that of one waiter, while the others wait for another database."""
        pid, db, latencies = self._node.pid, self.database("busy"), []

        def idle_percent() -> float:
            time.sleep(2)
            cpu = thread_seconds(pid)
            time.sleep(5)
            return (thread_seconds(pid) - cpu) / 5 * 100

        position = self.database("quiet", 1).query("PRAGMA dqlite_wait('0 0')")[0][0]
        alone, memory = idle_percent(), proc_number(pid, "status", "VmRSS")
        with ExitStack() as stack:
            for _ in range(count):
                waiter = stack.enter_context(closing(Client(self._node.address)))
                waiter.call("open", filename="quiet")
                waiter.begin_query(f"PRAGMA dqlite_wait('{position!r} 3600000')")
            idle, each = idle_percent(), (proc_number(pid, "status", "VmRSS") - memory) / count
            yield f"{count:,} waiting connections", {"% of a core": idle, "% without them": alone, "KiB each": each}
            waiter = self._node.open("busy")
            position = waiter.query("PRAGMA dqlite_wait('0 0')")[0][0]
            for commit in range(commits):
                waiter.begin_query(f"PRAGMA dqlite_wait('{position!r} 3600000')")
                db.execute("REPLACE INTO t VALUES(1, ?)", [commit])
                responded = time.monotonic()
                position = waiter.first_rows()[0][0]
                latencies.append((time.monotonic() - responded) * 1000)
        yield "one waiter beside them", spread(latencies)


def run(bench: Bench) -> None:
    def measure(build: Build) -> Results:
        with bench.servers(build) as cluster:
            loads, options = Loads(cluster), bench.options
            yield from loads.waits(options.waiters, options.commits)
            yield from loads.writers(bench)
            yield from loads.single_rows("small", 1000, options.commits)
            yield from loads.single_rows("large", 3 * options.rows, options.commits)
            yield from loads.deletion(options.rows)
            yield from loads.queue(options.commits)

    allow_open_files()
    bench.compare(measure)
