"""Statements that change a whole table, on nodes with a memory budget and on plain SQLite with the same cache."""

from __future__ import annotations

import sqlite3
import threading
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from pathlib import Path

from driver import Results
from driver.machine import processor_seconds
from harness import Cluster, probes

STATEMENTS = {"CREATE INDEX": "CREATE INDEX by_value ON load(value)", "UPDATE": "UPDATE load SET state = 1", "VACUUM": "VACUUM"}
FILL = "WITH RECURSIVE k(n) AS (VALUES(1) UNION ALL SELECT n + 1 FROM k WHERE n < {}) INSERT INTO load SELECT n, 0, randomblob(100) FROM k"


def on_plain_sqlite(file: Path, rows: int, memory: int) -> dict[str, float]:
    """The processor seconds of each statement. It leaves a copy of the file as it was before them, with the suffix .before."""
    with closing(sqlite3.connect(file, isolation_level=None)) as db:
        db.executescript(f"PRAGMA journal_mode = OFF; CREATE TABLE load(key INTEGER PRIMARY KEY, state, value BLOB); {FILL.format(rows)}")
        db.execute("VACUUM INTO ?", [str(file.with_suffix(".before"))])
        db.executescript(f"PRAGMA journal_mode = DELETE; PRAGMA cache_size = {-1024 * memory}")
        seconds = {}
        for name, sql in STATEMENTS.items():
            began = time.process_time()
            db.execute(sql)
            seconds[name] = time.process_time() - began
    file.unlink()
    return seconds


def longest(work: Callable[[], object], over: threading.Event) -> float:
    found = 0.0
    while not over.wait(0.02):
        began = time.monotonic()
        work()
        found = max(found, time.monotonic() - began)
    return found


def measure(cluster: Cluster, rows: int, memory: int, nodes: int) -> Results:
    file, cluster.patience = cluster.folder / "load.db", 3600
    plain = on_plain_sqlite(file, rows, memory)
    cluster.grow(nodes, "--memory", str(memory))
    began, source = time.monotonic(), file.with_suffix(".before")
    program = ["env", f"LD_LIBRARY_PATH={cluster.program.environment['LD_LIBRARY_PATH']}", *cluster.program.command]
    peak = probes.peak_of([*program, "load", "--servers", cluster.servers(), "load", str(source)])
    yield f"load of {source.stat().st_size >> 20:,} MiB", {"seconds": time.monotonic() - began, "peak MiB of the command": peak}
    source.unlink()
    leader = cluster.leader()
    with closing(leader.open("load")) as db, closing(leader.open("load")) as reader, closing(leader.open("other")) as writer:
        writer.execute("CREATE TABLE t AS SELECT 0 AS a")
        for name, sql in STATEMENTS.items():
            over, began, before = threading.Event(), time.monotonic(), processor_seconds([leader])
            with ThreadPoolExecutor() as pool:
                write = pool.submit(longest, lambda: writer.execute("UPDATE t SET a = a + 1"), over)
                read = pool.submit(longest, lambda: reader.query("SELECT state FROM load WHERE key = 1"), over)
                try:
                    db.execute(sql)
                finally:
                    over.set()
            yield name, {
                "seconds": time.monotonic() - began,
                "the leader's processor time, relative to plain SQLite": (processor_seconds([leader]) - before) / plain[name],
                "longest write to another database, seconds": write.result(),
                "longest read, seconds": read.result(),
                "peak MiB of a node": max(probes.status_mib(node.pid, "VmHWM") for node in cluster),
            }
