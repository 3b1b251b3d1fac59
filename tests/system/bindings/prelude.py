"""What the programs of the fixture `python` import."""
# ruff: noqa: F401

import json
import os
import signal
import sqlite3
import subprocess
import sys
import threading
import time

import dqlite_embed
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


def loading_connection():
    """A connection with the SQL functions, and a function that evaluates an expression on it."""
    db = dqlite_embed._library._connect()
    db.isolation_level = None
    return db, lambda expression, *values: db.execute(f"SELECT {expression}", values).fetchall()[0][0]
