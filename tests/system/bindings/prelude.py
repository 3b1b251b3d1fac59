"""What the programs of the fixture `python` import."""
# ruff: noqa: F401

import json
import os
import re
import shutil
import signal
import sqlite3
import subprocess
import sys
import threading
import time
from contextlib import closing

import dqlite_embed
from agents import Agent
from dqlite_embed import Node

# The tests may have been started with SIGINT ignored.
signal.signal(signal.SIGINT, signal.default_int_handler)


def failure(function, *arguments, **keywords):
    try:
        result = function(*arguments, **keywords)
    except (dqlite_embed.Error, sqlite3.Error) as error:
        return error
    raise AssertionError(f"{arguments} gave {result!r}")


def until(condition):
    deadline = time.monotonic() + 120
    while not condition():
        assert time.monotonic() < deadline
        time.sleep(0.02)


def retry(action):
    """The result of the first attempt that no election interrupts. On a busy machine, one can happen at any time."""
    results = []

    def succeeds():
        try:
            results.append(action())
        except sqlite3.OperationalError as error:
            if str(error) not in ("database is locked", "disk I/O error", "unable to open database file"):
                raise
        return results

    until(succeeds)
    return results[0]


def run(path, *statements):
    """The first column of the last statement, on a new connection."""
    with closing(sqlite3.connect(path, timeout=120, isolation_level=None)) as db:
        return [[row[0] for row in db.execute(statement)] for statement in statements][-1]


def status(*arguments):
    return json.loads(subprocess.run(["dqlite-node", "status", "--json", *arguments], capture_output=True, check=False).stdout)


def supervisors():
    return subprocess.run(f"cat /proc/{os.getpid()}/task/*/comm", shell=True, capture_output=True, check=False).stdout.split().count(b"dqlite-embed")


def loading_connection():
    """A connection with the SQL functions, and a function that evaluates an expression on it."""
    db = dqlite_embed._library._connect()
    db.isolation_level = None
    return db, lambda expression, *values: db.execute(f"SELECT {expression}", values).fetchall()[0][0]


def counter(db, names):
    """The sum of these counters in the connection's status."""
    return sum(map(int, re.findall(rf"(\d+) (?:{names})", db.execute("PRAGMA dqlite_status").fetchone()[0])))


def requests(db):
    """How many requests the connection has sent to the leader."""
    return counter(db, "begins|reads|position")


def read_locally(db, query):
    """The rows of the first read that needs no leader. A slow machine may ask the leader at first, with the same result."""
    results = []

    def is_local():
        before = requests(db)
        results.append(db.execute(query).fetchall())
        return requests(db) == before

    until(is_local)
    assert results == results[:1] * len(results), results
    return results[0]
