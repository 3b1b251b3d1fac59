"""An ordinary program: inserts numbers and prints each one that was acknowledged. usage: writer.py DATABASE
It ends with its input."""
import select
import sqlite3
import sys

db = sqlite3.connect(sys.argv[1], isolation_level=None)
db.execute("CREATE TABLE IF NOT EXISTS t(a INTEGER PRIMARY KEY, n INTEGER)")
n, errors = 0, 0
while not select.select([sys.stdin], [], [], 0)[0]:
    try:
        db.execute("INSERT INTO t(n) VALUES(?)", (n,))
        print(n)
    except sqlite3.OperationalError as error:
        errors += 1
        print(error, file=sys.stderr)
    n += 1
print(f"errors {errors}", file=sys.stderr)
