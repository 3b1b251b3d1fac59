"""Whether anybody waits for a long SELECT: one writer alone, then beside statements that use the processor.

Reports the writer's latencies, and what the node says of its event loop when it stops. The C library says nothing of its loop.
With --mib: one node with a database of that size, on which everything is done that touches all of it while the writer writes: one
snapshot after the other along with a SELECT of about --seconds, a dump, a VACUUM of everything, a DROP TABLE of three quarters,
and a VACUUM of what is left. Says which turns of the loop took longer than 10 ms, and in which part of the run.
"""

from __future__ import annotations

import re
import socket
import statistics
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from functools import partial
from typing import Any

from driver import OUT, PATIENT, Bench, Build, Figures, Parser, Results
from harness import Failure, Node, probes
from harness.tools import wire_client

ENDLESS = "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n)"
NUMBERS = "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < {})"
BESIDE = {
    "alone": None,
    "beside a SELECT that counts": f"{ENDLESS} SELECT count(*) FROM n",
    "beside a SELECT within one function": f"{ENDLESS} SELECT sum(length(hex(randomblob(20000000)))) FROM n",
}


def arguments(parser: Parser) -> None:
    parser.shared(runs=1, seconds=10, data=OUT)
    parser.number("--mib", 0, "the size of the database")


def loop_summary(build: Build, node: Node) -> str | None:
    """Stops the node. The C library would not stop before its statements end."""
    if build.is_c:
        return None
    node.end_input()
    return re.findall(r"event loop latency: (.*)", node.output())[0]


def beside_queries(bench: Bench, build: Build) -> Results:
    for name, sql in BESIDE.items():
        with bench.hosts(build, PATIENT, environment={} if build.is_c else {"LIBDQLITE_TRACE": "1"}) as cluster:
            with closing(cluster[1].open("load")) as db:
                if sql:
                    db.begin_query(sql)
                commits = bench.load(cluster[1].address, connections=1, seconds=bench.options.seconds, warmup=0.5)["commits"]
            latencies = {f"{it} ms": commits[f"{it}_ms"] for it in ("p50", "p99", "max")}
            yield name, {"commits/s": commits["per_second"], **latencies, "loop": loop_summary(build, cluster[1])}


def execute(sql: str, conn: Any) -> str:
    reply = conn.call("exec_sql", db=0, sql=sql)
    return f"failure {reply['code']}: {reply['message']}" if reply["response"] == "failure" else "done"


def select(steps: int, conn: Any) -> str:
    return conn.query(f"{NUMBERS.format(steps)} SELECT count(*) FROM n").get("message", "done")


def dump(conn: Any) -> str:
    """Reads a dump without looking at it."""
    conn.send(wire_client.encode_request("dump", filename="load"))
    total = left = 4 + 8 * int.from_bytes(conn.sock.recv(4, socket.MSG_WAITALL), "little")
    buffer = bytearray(1 << 20)
    while left > 0:
        if not (received := conn.sock.recv_into(buffer, min(left, len(buffer)))):
            raise Failure("the node has closed the connection during a dump")
        left -= received
    return f"{total >> 20} MiB"


def fill(total_mib: int, conn: Any) -> str:
    for table, mib in ("small", total_mib // 4), ("big", total_mib - total_mib // 4):
        for first in range(0, mib, 8):
            if (said := execute(f"{NUMBERS.format(min(8, mib - first) * 256)} INSERT INTO {table}(value) SELECT randomblob(3600) FROM n", conn)) != "done":
                raise Failure(said)
    return f"{total_mib} MiB"


def beside_writer(bench: Bench, build: Build, node: Node, work: Callable[[Any], str], seconds: float = 0) -> Figures:
    """Runs `work` on a connection of its own beside the writer, until both are done."""
    with closing(wire_client.Conn(node.address, timeout=600)) as conn, ThreadPoolExecutor(1) as thread:
        conn.call("open", filename="load")
        seen, began, writes = len(node.output()), time.monotonic(), list[Figures]()
        result = thread.submit(lambda: {"outcome": work(conn), "seconds": time.monotonic() - began})
        while not writes or not result.done() or time.monotonic() < began + seconds:
            writes.append(bench.load(node.address, "connections=1 seconds=1 warmup=0 keys=1000")["commits"])
    time.sleep(0.2)
    turns = re.findall(r"of the event loop took (.*)", node.output()[seen:])
    return {**result.result(), "writer p50 ms": statistics.median(it["p50_ms"] for it in writes), "writer max ms": max(it["max_ms"] for it in writes),
            "MiB": probes.status_mib(node.pid, "VmRSS"), "peak MiB": probes.status_mib(node.pid, "VmHWM"),
            "turns beyond 10 ms": None if build.is_c else f"{len(turns)} {turns[:12]}"}


def on_large_database(bench: Bench, build: Build) -> Results:
    # Snapshots by entries: with a busy writer one begins as soon as the one before is done.
    with bench.hosts(build, "busy=120000", "snapshot=2000,2000", environment={} if build.is_c else {"LIBDQLITE_TRACE": "1"}) as cluster:
        db, part = cluster[1].open("load"), partial(beside_writer, bench, build, cluster[1])
        for table in ("load(key INTEGER PRIMARY KEY, value BLOB)", "small(value)", "big(value)"):
            db.execute(f"CREATE TABLE {table}")
        yield "a load of the tables", part(partial(fill, bench.options.mib))
        yield "a SELECT, and snapshots", part(partial(select, int(bench.options.seconds * 4_000_000)), bench.options.seconds)
        yield "a dump", part(dump)
        yield "a VACUUM of everything", part(partial(execute, "VACUUM"))
        yield "a DROP TABLE of three quarters", part(partial(execute, "DROP TABLE big"))
        yield "a VACUUM of what is left", part(partial(execute, "VACUUM"))
        yield "a DELETE of the rest", part(partial(execute, "DELETE FROM small"))
        yield "all of it", {"loop": loop_summary(build, cluster[1])}


def run(bench: Bench) -> None:
    bench.prepare()
    bench.compare(partial(on_large_database if bench.options.mib else beside_queries, bench))
