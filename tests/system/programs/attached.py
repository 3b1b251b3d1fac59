"""Transactions over two databases, the main one named by a URL. An ordinary file cannot take part: after a crash it would look for a
super-journal beside the main database.
usage: attached.py URL OTHER_URL FILE"""
import contextlib
import os
import socket
import sqlite3
import sys


def commit(main, other):
    db = sqlite3.connect(main, isolation_level=None)
    db.execute("ATTACH ? AS other", (other,))
    for name in ("main", "other"):
        db.execute(f"CREATE TABLE IF NOT EXISTS {name}.t(a)")
    db.execute("BEGIN")
    for name in ("main", "other"):
        db.execute(f"INSERT INTO {name}.t VALUES(1)")
    try:
        db.execute("COMMIT")
    except sqlite3.OperationalError as error:
        print(error)
    print([db.execute(f"SELECT count(*) FROM {name}.t").fetchone()[0] for name in ("main", "other")])


def cut_connections():
    """As if a firewall had ended them."""
    for name in os.listdir("/proc/self/fd"):
        with contextlib.suppress(OSError), socket.socket(fileno=os.dup(int(name))) as copy:
            copy.shutdown(socket.SHUT_RDWR)


def fail_to_commit(main, other):
    """Another program writes after this one has lost the lock."""
    db = sqlite3.connect(main, isolation_level=None)
    db.execute("ATTACH ? AS other", (other,))
    for name in ("main", "other"):
        db.execute(f"DROP TABLE IF EXISTS {name}.v")
        db.execute(f"CREATE TABLE {name}.v(text)")
        db.execute(f"INSERT INTO {name}.v VALUES('old')")
    db.execute("BEGIN")
    for name in ("main", "other"):
        db.execute(f"UPDATE {name}.v SET text = 'not committed'")
    cut_connections()
    sqlite3.connect(other, isolation_level=None).execute("UPDATE v SET text = 'committed'")
    try:
        db.execute("COMMIT")
    except sqlite3.OperationalError as error:
        print(error)
    print(*db.execute("SELECT * FROM main.v, other.v").fetchone(), sep=", ")


main, other, ordinary = sys.argv[1:]
commit(main, other)
commit(main, ordinary)
fail_to_commit(main, other)
fail_to_commit(ordinary, other)
