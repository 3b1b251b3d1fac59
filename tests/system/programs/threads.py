"""Threads that insert rows with autocommit, each with the number of rows before it. usage: threads.py DATABASE
It prints each row's name, outcome, start and end, and ends with its input."""

import itertools
import os
import select
import sqlite3
import sys
import time
from concurrent.futures import ThreadPoolExecutor


def write(thread):
    db = sqlite3.connect(sys.argv[1], isolation_level=None)
    db.create_function("sleep", 1, time.sleep)
    for number in itertools.count():
        if select.select([sys.stdin], [], [], 0.01)[0]:
            return
        name, outcome, start = f"{os.getpid()}-{thread}-{number}", "ok", time.monotonic_ns()
        # The statements before a slow one are flushed.
        seconds = 0.08 if (number + 5 * thread) % 31 == 0 else 0
        try:
            db.execute("INSERT INTO t SELECT ?, count(*), sleep(?) FROM t", (name, seconds))
        except sqlite3.OperationalError:
            outcome = "unknown" if "in doubt" in db.execute("PRAGMA dqlite_status").fetchall()[0][0] else "failed"
        os.write(1, f"{name} {outcome} {start} {time.monotonic_ns()}\n".encode())


with ThreadPoolExecutor(6) as pool:
    list(pool.map(write, range(6)))
