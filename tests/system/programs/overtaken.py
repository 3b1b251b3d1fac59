"""Commits a statement once its input ends, and prints the error and the status. usage: overtaken.py DATABASE"""

import sqlite3
import sys

db = sqlite3.connect(sys.argv[1], isolation_level=None)
db.execute("CREATE TABLE t(a)")
rows = db.execute("INSERT INTO t VALUES(1) RETURNING a")
print("written")
sys.stdin.read()
try:
    rows.fetchall()
except sqlite3.OperationalError as error:
    print(error, *db.execute("PRAGMA dqlite_status").fetchone(), sep="\n")
