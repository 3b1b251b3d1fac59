"""A stub is moved away while a program has its database open, and an ordinary database takes its name.
usage: moved.py STUB"""
import os
import sqlite3
import sys

stub = sys.argv[1]
db = sqlite3.connect(stub, isolation_level=None)
db.execute("CREATE TABLE t(n)")
os.rename(stub, stub + ".old")
db.execute("INSERT INTO t VALUES(1)")

ordinary = sqlite3.connect(stub + ".new", isolation_level=None)
ordinary.execute("CREATE TABLE t(n)")
ordinary.close()
os.rename(stub + ".new", stub)
db.execute("BEGIN")
db.execute("INSERT INTO t VALUES(2)")
if os.path.exists(stub + "-journal"):
    sys.exit("no journal expected beside an ordinary database, found that of the cluster's")
db.execute("COMMIT")

# The name still belongs to the cluster.
try:
    sqlite3.connect(stub).execute("SELECT * FROM t")
    sys.exit("an ordinary database whose name is in use expected to be refused")
except sqlite3.OperationalError as error:
    if "unable to open" not in str(error):
        raise
found = [n for (n,) in db.execute("SELECT n FROM t")]
if found != [1, 2]:
    sys.exit(f"rows 1 and 2 expected, found {found}")
db.close()
os.rename(stub, stub + ".new")
found = sqlite3.connect(stub + ".new").execute("SELECT n FROM t").fetchall()
if found:
    sys.exit(f"no rows in the ordinary database expected, found {found}")
