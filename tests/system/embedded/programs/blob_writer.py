"""A node that writes blobs outside transactions, beside a rival writer: blob_writer.py DIRECTORY ADDRESS PEERS FIRST_ID"""

import itertools
import sqlite3
import sys
import threading
import time

import dqlite_embed

# Between a write and its commit, so that most kills interrupt one.
PAUSE = 0.03


def repeat(write):
    db = None
    for number in itertools.count(int(first_id)):
        try:
            db = db or node.connect("app", isolation_level=None)
            write(db, number)
        except sqlite3.OperationalError as error:
            print(f"failed: {error}\n", end="", flush=True)
        time.sleep(PAUSE)


def write_blob(db, number):
    db.execute("INSERT INTO notes VALUES(?, 'pending')", (number,))
    blob = db.blobopen("notes", "body", number)
    blob.write(b"written")
    time.sleep(PAUSE)
    blob.close()
    print(f"acknowledged {number}\n", end="", flush=True)


directory, address, peers, first_id = sys.argv[1:]
node = dqlite_embed.Node(directory, address=address, peers=peers.split(","))
threading.Thread(target=repeat, args=[lambda db, number: db.execute("INSERT INTO rivals VALUES(?)", (number,))], daemon=True).start()
repeat(write_blob)
