"""Runs each line of its input as a statement, and prints the rows or the error as one line of JSON.
usage: commanded.py DATABASE"""
import json
import sqlite3
import sys

db = sqlite3.connect(sys.argv[1], isolation_level=None)
for line in sys.stdin:
    try:
        print(json.dumps(db.execute(line).fetchall()), flush=True)
    except sqlite3.Error as error:
        print(json.dumps(str(error)), flush=True)
