"""A program looks at its database, forks, closes all descriptors and opens files of its own: these stay its own.
usage: daemon.py STUB"""
import os
import sqlite3
import sys


def look():
    db = sqlite3.connect(sys.argv[1])
    db.execute("SELECT * FROM sqlite_schema").fetchall()
    db.close()


look()
if os.fork():
    sys.exit(os.wait()[1] != 0)
os.closerange(3, 64)
files = [os.open(os.devnull, os.O_WRONLY) for _ in range(3, 64)]
look()
if not all(os.path.samestat(os.fstat(file), os.stat(os.devnull)) for file in files):
    sys.exit("the program's own files expected, found a socket")
