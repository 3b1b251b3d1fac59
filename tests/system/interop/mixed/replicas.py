"""Compares what the nodes of a tapped cluster hold."""

import hashlib
import importlib
import itertools
import sqlite3
import tempfile
from pathlib import Path

from harness import Failure
from interop.mixed.tapped import eventually

# The harness has put tools/ on the path.
datadir = importlib.import_module("datadir")

DATABASE = "ledger"


def stop_and_compare(cluster):
    """Voters and stand-bys hold the same: in their dumps, and then in their logs and snapshots. Returns the rows of the ledger."""
    cluster.settle()
    replicas = [n for n, role in cluster.roles().items() if role != "spare" and n in cluster.live()]
    eventually("equal dumps", 20, lambda: same_dumps(cluster, replicas), 0.2)
    for n in cluster.live():
        cluster.stop(n)
    loaded = {n: load_directory(str(cluster[n].directory)) for n in replicas}
    for one, other in itertools.combinations(replicas, 2):
        compare_logs(one, loaded[one], other, loaded[other])
    first, *others = files = [cluster.folder / f"ledger{n}.db" for n in replicas]
    for n, file in zip(replicas, files):
        image = bytearray(loaded[n].images()[DATABASE])
        # Not in WAL mode.
        image[18] = image[19] = 1
        file.write_bytes(image)
    for file in others:
        assert digest(file) == digest(first), f"{first} and {file} differ"
    return ledger_rows(first)


def same_dumps(cluster, among):
    first, *others = (digest_of_dump(cluster, n) for n in among)
    return first is not None and all(other == first for other in others)


def digest_of_dump(cluster, n):
    reply = cluster.ask(n, "dump", 20.0, filename=DATABASE)
    if not reply or reply["response"] != "files":
        return None
    with tempfile.TemporaryDirectory(dir=cluster.folder) as folder:
        for name, data in reply["files"]:
            Path(folder, Path(name).name).write_bytes(data)
        return digest(Path(folder, DATABASE))


def digest(path):
    conn = sqlite3.connect(path)
    conn.text_factory = bytes
    try:
        names = [name for (name,) in conn.execute("SELECT name FROM sqlite_master WHERE type = 'table' ORDER BY name")]
        told = hashlib.sha1()
        for name in names:
            for row in conn.execute(f'SELECT * FROM "{name.decode()}" ORDER BY 1, 2'):
                told.update(repr(row).encode())
        return told.hexdigest(), [row[0] for row in conn.execute("PRAGMA integrity_check")]
    except sqlite3.Error as error:
        return str(error), []
    finally:
        conn.close()


def ledger_rows(path):
    conn = sqlite3.connect(path)
    try:
        return {(writer, n): value for writer, n, value in conn.execute("SELECT writer, n, value FROM ledger")}
    except sqlite3.Error:
        return {}
    finally:
        conn.close()


def load_directory(path):
    files, said = datadir.read_dir(path), []
    for compression in (True, False):
        start = datadir.Start(dict(files), "1.18.6", True, compression, 0)
        if start.start_rc == 0 and not start.crash and start.error != "bootstrapped":
            return start
        said.append(f"{start.error} {start.crash or ''}")
    raise Failure(f"{path} cannot be loaded: {said}")


def compare_logs(one, first, two, second):
    for index in sorted(first.entries.keys() & second.entries.keys()):
        a, b = first.entries[index], second.entries[index]
        same = (a.term, a.type) == (b.term, b.type)
        if a.type == 3 and same:
            same = datadir.decode_configuration(a.data)["servers"] == datadir.decode_configuration(b.data)["servers"]
        elif a.type == 1 and same:
            same = a.data == b.data
        assert same, (
            f"entry {index} is term {a.term} type {a.type} on node {one}, term {b.term} type {b.type} on node {two}"
            + ("" if (a.term, a.type) != (b.term, b.type) else " with other data")
        )
