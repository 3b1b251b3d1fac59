"""Consumers see each change exactly once, whoever is killed."""

import sqlite3
import sys
from contextlib import closing

from changes.feeds import follow, start_piped
from harness import ROOT, retry, until
from harness.basics import first_node
from harness.waiting import Unavailable


def test_a_consumer_sees_each_change_once(cluster, chance):
    """Each commit counts a row up, so a lost or repeated event shows at once."""
    cluster.grow(3)
    cluster.wait_until_healthy()
    servers, written, seen = cluster.servers(), 0, 0
    cluster.execute("CREATE TABLE IF NOT EXISTS t(id INTEGER PRIMARY KEY, n, padding); REPLACE INTO t VALUES(1, 0, '')")
    feed = follow(cluster, servers)
    feed.commit()
    for fault in ["feed", "transfer", "feed", "feed", "leader", "feed", None]:
        for _ in range(chance.randrange(5, 30)):
            written += 1
            cluster.execute(f"UPDATE t SET n = {written}, padding = zeroblob({chance.choice([1, 9000])}) WHERE n < {written}")
        # The rest is in the pipe, in the feed or in the cluster when the fault comes.
        for _ in range(chance.randrange(written - seen) if fault else written - seen):
            assert [(event["old"]["n"], event["new"]["n"]) for event in feed.changes()] == [(seen, seen + 1)], "the next change"
            seen += 1
        if fault == "feed":
            feed.kill()
            position, feed = feed.position, follow(cluster, servers, "--after", feed.position)
            assert (feed.commit(), feed.position) == ([], position), "the first line"
        elif fault == "transfer":
            retry("a transfer", lambda: cluster.program.attempt("transfer", "--servers", servers))
        elif fault == "leader":
            cluster.leader().kill()


def test_the_example_keeps_a_copy_in_step(cluster, chance):
    node, db = first_node(cluster)
    db.execute("INSERT INTO t VALUES(-1, x'00ff'), (-2, 9e999), (-3, CAST(x'ff' AS TEXT)), (9223372036854775807, 0.1)")
    db.execute("CREATE TABLE plain(a UNIQUE, b); CREATE TABLE w(a, b TEXT, c, PRIMARY KEY(b, a)) WITHOUT ROWID; CREATE TABLE gone(a)")
    queries = ["SELECT id, typeof(a), hex(a) FROM t ORDER BY 1", "SELECT rowid, * FROM plain ORDER BY 1", "SELECT * FROM w ORDER BY 1, 2"]
    queries.append("SELECT name FROM sqlite_master WHERE type = 'table' AND name != 'mirror_position' ORDER BY 1")
    schema_changes = ["ALTER TABLE w ADD COLUMN d DEFAULT 'x'", "ALTER TABLE plain RENAME COLUMN b TO e", "ALTER TABLE gone RENAME TO going", "DROP TABLE going", "VACUUM"]

    def start():
        return start_piped(cluster, sys.executable, ROOT / "examples/mirror.py", "copy.db", "--servers", node.address, "--state", "state", "app")

    def is_in_step():
        assert mirror.process.poll() is None, f"the status of the example, which said {mirror.errors()!r}"
        with closing(sqlite3.connect(cluster.folder / "copy.db")) as copy:
            try:
                return all([list(row) for row in copy.execute(sql)] == db.query(sql) for sql in queries)
            except sqlite3.OperationalError as error:
                raise Unavailable(str(error)) from None

    mirror = start()
    for schema_change in schema_changes:
        until("the copy", is_in_step)
        for step in range(40):
            key = chance.randrange(50)
            statements = [
                f"REPLACE INTO t VALUES({key}, randomblob({key * 100}))",
                f"REPLACE INTO plain VALUES({key}, {step} / 2.0)",
                f"REPLACE INTO w(a, b, c) VALUES({key % 5}, 'é{key}', {step})",
                f"DELETE FROM plain WHERE a BETWEEN {key} AND {key + 3}",
                f"UPDATE w SET c = c + 1 WHERE a = {key % 5}",
            ]
            db.execute(schema_change if step == 20 else chance.choice(statements))
            if step == 15 + key % 10 or step == 25:
                # Its feed lives on, and must get out of the way by itself.
                mirror.kill()
        mirror = start()
    until("the copy", is_in_step)
    assert mirror.errors() == "", "the messages"

    mirror.kill()
    (cluster.folder / "state").rename(cluster.folder / "lost")
    db.execute("DELETE FROM t WHERE id < 0")
    mirror = start()
    until("a rebuilt copy", is_in_step)
