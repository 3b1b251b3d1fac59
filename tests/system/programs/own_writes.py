"""Writes during its own backup, at an embedded follower. usage: own_writes.py DIRECTORY ADDRESS LEADER"""

import re
import sqlite3
import sys

from dqlite_embed import Node


def write(_status, left, _total):
    assert not steps or left < steps[-1], "the backup has restarted"
    steps.append(left)
    db.execute("UPDATE n SET n = n + 1")
    versions.update(db.execute("PRAGMA data_version"))


with Node(sys.argv[1], address=sys.argv[2], join=sys.argv[3:]) as node:
    db, steps, versions = node.connect("app", isolation_level=None), [], set()
    db.executescript("CREATE TABLE n AS SELECT 0 n; CREATE TABLE t AS SELECT zeroblob(100000)")
    while not re.search(r" [1-9]\d* local transactions", db.execute("PRAGMA dqlite_status").fetchall()[0][0]):
        db.execute("SELECT * FROM n").fetchall()
    db.backup(sqlite3.connect(":memory:"), pages=4, progress=write)
    assert len(versions) == 1, versions
