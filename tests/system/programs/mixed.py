"""Threads that mix all kinds of write transactions. usage: mixed.py DATABASE
It prints the outcome of each, and ends with its input. Then it compares the database with what the threads were told.

Each row of `t` has a name, and the number of rows before it."""

import itertools
import os
import select
import sqlite3
import sys
from concurrent.futures import ThreadPoolExecutor

INSERT = "INSERT INTO t VALUES(:name, (SELECT count(*) FROM t))"
NEVER = "INSERT INTO t VALUES('rolled back', -1)"
# All rows that a transaction returns are names, which must exist if it commits.
NEWEST = "SELECT name FROM t ORDER BY rowid DESC LIMIT 1"
# This query stays open until the end of its script.
CURSOR = "SELECT a FROM wide"
SCRIPTS = [
    INSERT,
    f"{INSERT} RETURNING name",
    f"BEGIN; {INSERT}; COMMIT",
    f"BEGIN IMMEDIATE; {NEWEST}; COMMIT",
    f"SAVEPOINT a; {INSERT}; SAVEPOINT b; {NEVER}; ROLLBACK TO b; RELEASE a",
    f"BEGIN IMMEDIATE; {NEVER}; UPDATE wide SET a = randomblob(9000); ROLLBACK",
    f"BEGIN IMMEDIATE; {CURSOR}; {INSERT}; COMMIT",
    f"BEGIN IMMEDIATE; {CURSOR}; {NEVER}; ROLLBACK",
    "DELETE FROM t WHERE before < 0",
    f"BEGIN IMMEDIATE; DROP INDEX IF EXISTS i; {INSERT}; COMMIT",
    f"BEGIN IMMEDIATE; INSERT INTO local.seen {NEWEST}; COMMIT",
    "CREATE INDEX IF NOT EXISTS i ON t(before)",
    f"BEGIN; INSERT INTO local.seen {NEWEST}; COMMIT",
    f"INSERT INTO local.seen {NEWEST}",
    "PRAGMA user_version = 7",
    "VACUUM",
]
present, absent = set(), {"rolled back"}


def run(db, script, name):
    cursor, seen = None, []
    try:
        for statement in script.split("; "):
            if statement == CURSOR:
                cursor = db.execute(statement)
            else:
                seen += db.execute(statement, {"name": name}).fetchall()
    except sqlite3.OperationalError:
        cursor = None
        if "in doubt" not in db.execute("PRAGMA dqlite_status").fetchall()[0][0]:
            absent.add(name)
        db.rollback()
        raise
    present.update(*seen, [name] if INSERT in script else [])
    assert cursor is None or cursor.fetchall() == [(bytes(3000),)] * 6


def write(thread):
    db = sqlite3.connect(sys.argv[1], isolation_level=None, timeout=60 * (thread % 2))
    db.executescript("PRAGMA cache_size = 4; ATTACH '' AS local; CREATE TABLE local.seen(name)")
    for number in itertools.count(5 * thread):
        if select.select([sys.stdin], [], [], 0)[0]:
            break
        script, outcome = SCRIPTS[number % len(SCRIPTS)], "ok"
        try:
            run(db, script, f"{os.getpid()}-{thread}-{number}")
        except sqlite3.OperationalError as error:
            outcome = f"{script}: {error}"
        os.write(1, f"{outcome}\n".encode())
    present.update(*db.execute("SELECT name FROM local.seen"))


main = sqlite3.connect(sys.argv[1], timeout=60)
main.execute("CREATE TABLE IF NOT EXISTS t(name UNIQUE, before)")
main.execute("CREATE TABLE IF NOT EXISTS wide AS SELECT zeroblob(3000) a FROM (VALUES (1), (2), (3), (4), (5), (6))")
with ThreadPoolExecutor(6) as pool:
    list(pool.map(write, range(6)))
stored = dict(main.execute("SELECT name, before FROM t"))
assert (present - set(stored), absent & set(stored)) == (set(), set())
assert sorted(stored.values()) == list(range(len(stored)))
assert main.execute("PRAGMA integrity_check").fetchall() == [("ok",)]
