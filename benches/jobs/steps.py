"""Runs the steps of `benches/run jobs` through Python's sqlite3. usage: steps.py ours|plain"""

from __future__ import annotations

import importlib
import sqlite3
import sys
from collections.abc import Callable
from contextlib import ExitStack, closing
from functools import partial


def serve(connect: Callable[..., sqlite3.Connection]) -> None:
    db = connect(isolation_level=None)
    for line in sys.stdin:
        how, times, sql = line.rstrip("\n").split("\t")
        statements = sql.split(";")
        if how == "backup":
            with closing(sqlite3.connect(f"{sys.argv[1]}-copy.db")) as copy:
                db.backup(copy)
        if how == "together":
            db.execute("BEGIN")
        for number in range(int(times)):
            used = connect(isolation_level=None) if how == "connect" else db
            for statement in statements:
                used.execute(statement, (number,) if "?" in statement else ()).fetchall()
            if used is not db:
                used.close()
        if how == "together":
            db.execute("COMMIT")
        print("done", flush=True)
    db.close()


if __name__ == "__main__":
    with ExitStack() as stack:
        if sys.argv[1] == "ours":
            node = stack.enter_context(importlib.import_module("dqlite_embed").Node("embedded"))
            serve(partial(node.connect, "app"))
        else:
            serve(partial(sqlite3.connect, "plain.db"))
