"""A table for the programs of test_page_file.py. Each row has one overflow page, and all those pages have the same CRC-32.

So the checksum in an address cannot tell a row's page from that of another row, or from an older one.
"""

import os
import sqlite3
import struct
import zlib
from contextlib import closing, suppress
from pathlib import Path

ROWS, PAGE = 300, 4096
# SQLite keeps 489 bytes of such a record in the leaf, and fills one overflow page with the rest.
BODY = 4577


def body(key, value):
    tag = struct.pack("<II", key, value)
    return (tag + struct.pack("<I", zlib.crc32(tag))).rjust(BODY, b"\x55")


def write(path, value, keys=range(ROWS)):
    with closing(sqlite3.connect(path, timeout=120)) as db:
        db.execute("CREATE TABLE IF NOT EXISTS t (id INTEGER PRIMARY KEY, body)")
        db.executemany("INSERT INTO t VALUES (?1, ?2) ON CONFLICT DO UPDATE SET body = ?2", [(key, body(key, value)) for key in keys])
        db.commit()


def connect(path):
    db = sqlite3.connect(path, timeout=120, isolation_level=None)
    db.execute("PRAGMA cache_size = 10")
    return db


def check(db, value, keys=range(ROWS)):
    for key in keys:
        [(found,)] = db.execute("SELECT body FROM t WHERE id = ?", [key]).fetchall()
        assert found == body(key, value), f"row {key} with {value} expected, found {struct.unpack('<II', found[-12:-4])}"


def count_failures(db, value, keys=range(ROWS)):
    """0 if all rows are right, and 1 if a read fails before any is wrong."""
    try:
        check(db, value, keys)
    except sqlite3.OperationalError as error:
        assert str(error) == "disk I/O error", error
        return 1
    return 0


def pages_from_files(action):
    """How many pages this thread reads meanwhile. What comes through a socket does not count."""

    def so_far():
        return int(Path("/proc/thread-self/io").read_text().split()[1])

    before = so_far()
    action()
    return (so_far() - before) // PAGE


def reads_by_address(db, value, rows=ROWS):
    return pages_from_files(lambda: check(db, value, range(rows))) > 0.9 * rows


def page_file_descriptors():
    links = []
    for path in Path("/proc/self/fd").iterdir():
        with suppress(FileNotFoundError):
            links.append(os.readlink(path))
    return sum("/pages" in link[-16:] for link in links)
