"""Consumers see each change exactly once, whoever is killed."""

import random
import sqlite3
import sys
from contextlib import closing

from harness import ROOT, Servers, until
from harness.waiting import Unavailable
from scene import expect


def scenarios(seed):
    def through_kills(scene):
        a_consumer_sees_each_change_once(scene, random.Random(seed))

    def mirror(scene):
        the_example_keeps_a_copy_in_step(scene, random.Random(seed))

    through_kills.__name__, mirror.__name__ = f"each_change_once_through_kills_{seed}", f"the_example_through_kills_{seed}"
    return [through_kills, mirror]


def a_consumer_sees_each_change_once(scene, chance):
    """Each commit counts a row up, so a lost or repeated event shows at once."""
    cluster = scene.enter_context(Servers(scene.program, scene.folder))
    cluster.grow(3)
    servers, running, written, seen = ",".join(cluster.addresses), dict(cluster.nodes), 0, 0

    def on_leader(sql):
        def attempt():
            for address, node in running.items():
                if node.call("leader")["address"] == address:
                    return node.open("app").execute(sql)
            raise Unavailable("no leader")

        until(sql, attempt)

    on_leader("CREATE TABLE IF NOT EXISTS t(id INTEGER PRIMARY KEY, n, padding); REPLACE INTO t VALUES(1, 0, '')")
    feed = scene.feed(servers)
    feed.commit()
    for fault in ["feed", "transfer", "feed", "feed", "leader", "feed", None]:
        for _ in range(chance.randrange(5, 30)):
            written += 1
            on_leader(f"UPDATE t SET n = {written}, padding = zeroblob({chance.choice([1, 9000])}) WHERE n < {written}")
        # The rest is in the pipe, in the feed or in the cluster when the fault comes.
        for _ in range(chance.randrange(written - seen) if fault else written - seen):
            expect([(event["old"]["n"], event["new"]["n"]) for event in feed.changes()], [(seen, seen + 1)], "the next change")
            seen += 1
        if fault == "feed":
            feed.kill()
            position, feed = feed.position, scene.feed(servers, "--after", feed.position)
            expect((feed.commit(), feed.position), ([], position), "the first line")
        elif fault == "transfer":
            until("a transfer", lambda: scene.program.attempt("transfer", "--servers", servers))
        elif fault == "leader":
            running.pop(cluster.leader()).kill()


def the_example_keeps_a_copy_in_step(scene, chance):
    node, db = scene.first_node()
    db.execute("INSERT INTO t VALUES(-1, x'00ff'), (-2, 9e999), (-3, CAST(x'ff' AS TEXT)), (9223372036854775807, 0.1)")
    db.execute("CREATE TABLE plain(a UNIQUE, b); CREATE TABLE w(a, b TEXT, c, PRIMARY KEY(b, a)) WITHOUT ROWID; CREATE TABLE gone(a)")
    queries = ["SELECT id, typeof(a), hex(a) FROM t ORDER BY 1", "SELECT rowid, * FROM plain ORDER BY 1", "SELECT * FROM w ORDER BY 1, 2"]
    queries.append("SELECT name FROM sqlite_master WHERE type = 'table' AND name != 'mirror_position' ORDER BY 1")
    schema_changes = ["ALTER TABLE w ADD COLUMN d DEFAULT 'x'", "ALTER TABLE plain RENAME COLUMN b TO e", "ALTER TABLE gone RENAME TO going", "DROP TABLE going", "VACUUM"]

    def start():
        return scene.start(sys.executable, ROOT / "examples/mirror.py", "copy.db", "--servers", node.address, "--state", "state", "app")

    def is_in_step():
        expect(mirror.process.poll(), None, f"the status of the example, which said {mirror.errors()!r}")
        with closing(sqlite3.connect(scene.folder / "copy.db")) as copy:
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
    expect(mirror.errors(), "", "the messages")

    mirror.kill()
    (scene.folder / "state").rename(scene.folder / "lost")
    db.execute("DELETE FROM t WHERE id < 0")
    mirror = start()
    until("a rebuilt copy", is_in_step)
