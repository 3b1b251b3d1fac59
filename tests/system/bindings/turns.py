"""What the processes of `test_turns.py` run. Each has one provisional connection, `db`."""

import random
import sqlite3
import threading
from pathlib import Path

from agents import Agent
from prelude import Node, counter, retry, until

# Each adds the next number, so it must see all writes before it.
APPEND = "INSERT INTO t VALUES ((SELECT count(*) FROM t))"
TRANSACTIONS = [[APPEND], [f"{APPEND} RETURNING n"], ["BEGIN", APPEND, "COMMIT"], ["BEGIN IMMEDIATE", "SELECT max(n) FROM t", APPEND, "COMMIT"]]
SCHEMA = ["CREATE TABLE t (n UNIQUE)", "CREATE TABLE beats AS SELECT 0 AS n"]
# Each row has a page to itself.
WIDE = "CREATE TABLE wide AS WITH s(n) AS (VALUES (1) UNION ALL SELECT n + 1 FROM s LIMIT 40) SELECT 0 AS n, zeroblob(3000) FROM s"
CHANCE = random.Random(1)

node = db = background = None
results = []


def agent(*prefix):
    """A process in which this module is `w`."""
    process = Agent(*prefix)
    process("(w := __import__('turns'))")
    return process


def worker(directory, *prefix, **options):
    process = agent(*prefix)
    process(f"w.connect({directory!r}, **{options!r})")
    return process


def connect(directory, **options):
    global node, db
    node = Node(directory, attach_only=True)
    path = node.database("app", **{"provisional": True, **options})
    db = sqlite3.connect(path, timeout=120, isolation_level=None, check_same_thread=False)


def sql(*statements):
    """The first column of the last statement, or the extended code of the first error."""
    try:
        return [[row[0] for row in db.execute(statement)] for statement in statements][-1]
    except sqlite3.Error:
        code = int(db.execute("PRAGMA dqlite_last_code").fetchone()[0])
        db.rollback()
        return code


def start(function, *arguments):
    global background
    background = threading.Thread(target=lambda: results.append(function(*arguments)))
    background.start()


def result():
    background.join()
    return results.pop()


def append(rounds):
    for statements in rounds * TRANSACTIONS:
        [db.execute(statement).fetchall() for statement in statements]


def append_in_threads(count):
    """Each has a connection of its own, and all begin at once."""
    barrier = threading.Barrier(count)

    def run():
        own = sqlite3.connect(node.database("app", provisional=True), timeout=120, isolation_level=None)
        own.execute(APPEND)
        barrier.wait()
        [own.execute(APPEND) for _ in range(4)]

    threads = [threading.Thread(target=run) for _ in range(count)]
    [it.start() for it in threads], [it.join() for it in threads]


def count_in_wide(rounds):
    """Each commit adds 1 to a row of `wide`, and the sum before that to `t`. So a stale page repeats or skips a number."""
    for end in rounds * ["COMMIT", "ROLLBACK", "COMMIT"]:
        update = f"UPDATE wide SET n = n + 1 WHERE rowid = {CHANCE.randint(1, 40)}"
        [db.execute(statement) for statement in ("BEGIN IMMEDIATE", "INSERT INTO t SELECT sum(n) FROM wide", update, end)]


def counts():
    return [counter(db, name) for name in ("turns", "reads", "commits")]


def beat():
    return retry(lambda: db.execute("UPDATE beats SET n = n + 1"))


def begins_turn():
    before = counter(db, "turns")
    db.execute("BEGIN IMMEDIATE")
    if counter(db, "turns") > before:
        return True
    db.execute("UPDATE beats SET n = n + 1")
    db.execute("COMMIT")
    return False


def enter_turn(process, other):
    """Both write until the first has begun a transaction in a turn."""
    until(lambda: other("w.beat().rowcount") and process("w.begins_turn()"))


def has_unread_page(address):
    """Whether a commit waits in a socket of the frozen node at this address."""
    port = f":{int(address.rpartition(':')[2]):04X}"
    sockets = [line.split() for line in Path("/proc/net/tcp").read_text().splitlines()[1:]]
    return any(it[1].endswith(port) and int(it[4].partition(":")[2], 16) > 4096 for it in sockets)


def insert_until_stopped(name):
    """Inserts numbered rows. Returns how many were tried, and the code of each that has failed."""
    tried, failed = 0, []
    while not Path("stop").exists():
        insert = f"INSERT INTO rows VALUES ({name}, {tried})"
        if code := sql(*[[insert], ["BEGIN IMMEDIATE", insert, "COMMIT"]][tried % 2]):
            failed.append((tried, code))
        tried += 1
    return [tried, failed]
