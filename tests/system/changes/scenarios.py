"""What the manual promises of the feed."""

import datetime
import json
import shutil
import sqlite3
from contextlib import closing

from harness import Library, free_address, until
from harness.waiting import TIMEOUT
from scene import expect

POSITION_LOST = 3


def insert(key, value):
    return {"op": "insert", "table": "t", "new": {"id": key, "a": value}}


def brief(events):
    return [f"{event['op']} {event['table']}" for event in events]


def now():
    return datetime.datetime.now(datetime.timezone.utc).isoformat()


def values_lose_nothing(scene):
    node, db = scene.first_node()
    values = {
        "NULL": None,
        "-9223372036854775808": -(2**63),
        "9007199254740993": 2**53 + 1,
        "2.0": 2.0,
        "1.0 / 3": 1 / 3,
        "-9e999": {"real": "-Infinity"},
        "x'00af'": {"blob": "00af"},
        "x''": {"blob": ""},
        "CAST(x'61ff' AS TEXT)": {"text": "61ff"},
        "'é😀\"\\' || char(0, 10, 27, 127, 155, 8232)": 'é😀"\\\0\n\x1b\x7f\x9b\u2028',
    }
    db.execute(f"INSERT INTO t(a) VALUES({'), ('.join(values)})")
    schema, *rows = scene.feed(node.address, "--initial").commit()
    # As text, since 2 equals 2.0.
    expect(repr(rows), repr([insert(key, value) for key, value in enumerate(values.values(), 1)]), "the rows")
    columns = [{"name": "id", "type": "INTEGER", "default": None}, {"name": "a", "type": "", "default": None}]
    table = {"name": "t", "sql": "CREATE TABLE t(id INTEGER PRIMARY KEY, a)", "key": ["id"], "columns": columns}
    expect(schema, {"op": "schema", "table": "t", "type": "table", "new": table, "start": True}, "the schema")
    raw = scene.feed(node.address, "--initial", state="raw").process.stdout
    expect(all(raw.readline().decode("ascii").rstrip("\n").isprintable() for _ in range(len(values) + 1)), True, "printable lines")


def safe_integers_are_exact_as_doubles(scene):
    node, db = scene.first_node()
    db.execute(f"CREATE TABLE u(a, b, c DEFAULT {2**53}); INSERT INTO u(rowid, a, b) VALUES({-(2**63)}, {2**53 - 1}, {-(2**53)})")
    schema, row = scene.feed(node.address, "--initial", "--safe-integers", "--table", "u").commit()
    least, low, high = ({"integer": str(value)} for value in (-(2**63), -(2**53), 2**53))
    expect((row["rowid"], row["new"], schema["new"]["columns"][2]["default"]), (least, {"a": 2**53 - 1, "b": low, "c": high}, high), "the integers")


def options_choose_what_is_printed(scene):
    node, db = scene.first_node()
    everything, summary = scene.feed(node.address), scene.feed(node.address, "--summary", state="summary")
    chosen = scene.feed(node.address, "--table", "PLAIN", state="chosen")
    unborn = scene.feed(node.address, state="unborn", database="later")
    expect([feed.commit() for feed in (everything, summary, chosen, unborn)], [[]] * 4, "the first lines")
    expect(("no table 'PLAIN'" in chosen.errors(), "does not exist yet" in unborn.errors()), (True, True), "the warnings")
    node.open("later").execute("CREATE TABLE elsewhere(a)")
    db.execute("BEGIN; INSERT INTO t(a) VALUES(1), (2), (3); DELETE FROM t WHERE a = 3; CREATE TABLE plain(a); INSERT INTO plain VALUES('x'); COMMIT")
    expect(brief(everything.commit()), ["schema plain", "insert t", "insert t", "insert plain"], "all changes")
    expect(chosen.commit()[1:], [{"op": "insert", "table": "plain", "rowid": 1, "new": {"a": "x"}}], "one table")
    expect(brief(unborn.changes()), ["schema elsewhere"], "a new database")
    line, none = summary.event(), {"insert": 0, "update": 0, "delete": 0, "schema": 0}
    expect(line["tables"], {"t": {**none, "insert": 2}, "plain": {**none, "insert": 1, "schema": 1}}, "the summary")
    expect(line["position"], everything.position, "its position")
    datetime.datetime.strptime(line["time"], "%Y-%m-%dT%H:%M:%S.%fZ")
    db.execute("DELETE FROM t")
    expect((everything.commit()[0], chosen.commit()), ({"op": "delete", "table": "t", "old": {"id": 1, "a": 1}}, []), "a deletion")
    expect(chosen.position, everything.position, "the position of a commit to another table")

    chosen.process.stdout.close()
    expect(chosen.process.wait(TIMEOUT), 0, "the status of an idle feed whose consumer has gone")
    scene.feed(node.address, state="chosen", database="later").fails(1, "belongs to the database 'app'")
    scene.feed(node.address).fails(1, "another process")
    scene.feed(free_address(), "--timeout", "0", state="chosen").fails(1, "no server can be followed")
    for wrong in ["--after", "12"], ["--initial", "--after", everything.position], ["--since", "12:00"], ["--from", "archive"]:
        scene.feed(node.address, *wrong).fails(2, wrong[0])


def vacuum_load_virtual_tables_and_deletion(scene):
    node, db = scene.first_node()
    db.execute("INSERT INTO t VALUES(1, 'same'), (2, 'old'), (3, zeroblob(50000)); DELETE FROM t WHERE id = 3")
    feed = scene.feed(node.address)
    feed.commit()
    db.execute("VACUUM")
    expect(feed.commit(), [], "VACUUM")
    with closing(sqlite3.connect(scene.folder / "file.db")) as file:
        file.executescript("CREATE TABLE first(a); CREATE TABLE t(id INTEGER PRIMARY KEY, a); INSERT INTO t VALUES(1, 'same'), (2, 'new')")
    scene.program.require("load", "--servers", node.address, "--replace", "app", "file.db")
    expect(brief(feed.changes()), ["schema first", "update t"], "load")
    db = node.open("app")
    db.execute("CREATE VIRTUAL TABLE words USING fts5(a)")
    expect("schema words" in brief(feed.changes()), True, "a virtual table")
    db.execute("INSERT INTO words VALUES('hello')")
    events = {event["table"]: event.get("new") for event in feed.changes()}
    expect(("words" in events, events["words_content"]), (False, {"id": 1, "c0": "hello"}), "its shadow table")
    db.execute("BEGIN IMMEDIATE; PRAGMA delete_database; COMMIT")
    expect(brief(feed.changes()).count("delete t"), 2, "the deletion of the database")


def damage_is_an_error(scene):
    node, db = scene.first_node()
    feed = scene.feed(node.address)
    feed.commit()
    db.execute("CREATE TABLE u(a)")
    feed.commit()
    db.execute("PRAGMA writable_schema = ON; UPDATE sqlite_master SET rootpage = 2 WHERE name = 'u'")
    expect(feed.fails(1, "damaged"), [], "the events of a commit that shares a page between tables")


def a_flipped_bit_in_the_state_gives_no_wrong_row(scene):
    def flip(name, old, new):
        with (scene.folder / "state/replica/databases" / name).open("r+b") as file:
            file.seek(file.read().index(old))
            file.write(new)

    node, db = scene.first_node()
    db.execute("INSERT INTO t VALUES(1, 'written')")
    feed = scene.feed(node.address)
    feed.commit()
    flip("0", b"written", b"vritten")
    db.execute("INSERT INTO t VALUES(2, 'next')")
    expect(feed.fails(1, "the local copy is damaged"), [], "the events from a damaged page")
    scene.feed(node.address, "--after", feed.position).fails(POSITION_LOST, "the local copy is damaged")

    feed = scene.feed(node.address, "--initial")
    expect([event["new"]["a"] for event in feed.changes() if event["op"] != "schema"], ["written", "next"], "the rows of a new copy")
    feed.kill()
    flip("names", b"app", b"aqp")
    scene.feed(node.address, "--after", feed.position).fails(POSITION_LOST, "the local copy is damaged")


def a_lost_position_has_its_own_status(scene):
    node, db = scene.first_node()
    feed = scene.feed(node.address, "--journal", "1")
    feed.commit()
    first = feed.position
    for key in range(8):
        db.execute("REPLACE INTO t VALUES(1, randomblob(500000))" if key < 7 else "DELETE FROM t")
        feed.commit()
    feed.kill()
    history, term, index, _ = feed.position.split("-")
    other, _ = scene.first_node(name="other")

    def refused(text, position, servers=node.address, state="state"):
        events = scene.feed(servers, "--timeout", "0", "--after", position, state=state).fails(POSITION_LOST, text)
        expect([event for event in events if event.get("position") != position], [], f"the events after {position}")

    refused("too old", first)
    refused("no copy", feed.position, state="empty")
    refused("another cluster", f"{int(history, 16) ^ 1:016x}-{term}-{index}-00000000")
    refused("another history", f"{history}-{term}-{int(index) + 1000}-00000000")
    refused("--initial", feed.position, other.address)

    # A directory that is older than the consumer catches up in silence.
    shutil.copytree(scene.folder / "state", scene.folder / "older")
    feed = scene.feed(node.address, "--after", feed.position)
    db.execute("INSERT INTO t VALUES(1, 'seen')")
    expect(feed.changes(), [insert(1, "seen")], "the change after all refusals")
    db.execute("INSERT INTO t VALUES(2, 'next')")
    expect(scene.feed(node.address, "--after", feed.position, state="older").changes(), [insert(2, "next")], "the next one")

    # A power failure can leave pages that the journal does not know.
    feed.kill()
    largest = max((path for path in (scene.folder / "state/replica/databases").iterdir()), key=lambda path: path.stat().st_size)
    with largest.open("r+b") as file:
        file.seek(5000)
        file.write(b"torn")
    refused("damaged", feed.position)
    expect(len(scene.feed(node.address, "--initial").commit()), 3, "the events of a new start")


def a_slow_consumer_outlasts_the_log_and_a_stopped_one_is_told(scene):
    node = scene.enter_context(Library(scene.program.environment["LD_LIBRARY_PATH"], scene.folder).start(scene.folder / "node", free_address(), "snapshot=64,64"))
    until("a leader", lambda: node.open("app").execute("CREATE TABLE IF NOT EXISTS t(id INTEGER PRIMARY KEY, a)"))
    db, slow, stopped, pace = node.open("app"), scene.feed(node.address), *(scene.feed(node.address, state=name) for name in ("stopped", "pace"))
    expect([feed.commit() for feed in (slow, stopped, pace)], [[]] * 3, "the first lines")
    stopped.kill()
    # Nobody reads the slow feed meanwhile, so its pipe is soon full.
    for key in range(500):
        db.execute("REPLACE INTO t VALUES(1, ?)", [f"{key:04}" * 3000])
        pace.commit()
    expect([int(slow.changes()[0]["new"]["a"][:4]) for _ in range(500)], list(range(500)), "the changes")
    events = scene.feed(node.address, "--after", stopped.position, state="stopped").fails(POSITION_LOST, "--initial")
    expect([event["op"] for event in events], ["commit"], "the events before the gap")


def a_certificate_limits_the_databases(scene):
    address = free_address()
    scene.program.require("certificate", "--dir", "certs", "127.0.0.1")
    scene.program.require("certificate", "--dir", "certs", "--client", "reader", "--database", "app", "--read-only")
    full, limited = (["--cert", f"certs/{name}.crt", "--key", f"certs/{name}.key"] for name in ("1", "reader"))
    scene.serve("node", address, "--new-cluster", *full)
    for database in "secret", "app":
        scene.program.require("sql", "--servers", address, *full, database, f"CREATE TABLE t(id INTEGER PRIMARY KEY, a); INSERT INTO t VALUES(1, '{database}')")
    feed = scene.feed(address, *limited, "--initial")
    expect(feed.commit()[1:], [insert(1, "app")], "its database")
    for database in "secret", "app":
        scene.program.require("sql", "--servers", address, *full, database, f"INSERT INTO t VALUES(2, '{database}')")
    expect(feed.commit(), [insert(2, "app")], "the next commit")
    expect(scene.feed(address, *limited, "--initial", state="other", database="secret").fails(1, "secret"), [], "another database")


def an_archive_gives_the_same_lines(scene):
    node, db = scene.first_node("--archive", "archive", "--archive-interval", "100ms")

    def archived(*options):
        return [json.loads(line) for line in scene.program.attempt("changes", "--from", "archive", *options, "app").splitlines()]

    def ops(events):
        return [event["op"] for event in events]

    live = scene.feed(node.address)
    live.commit()
    db.execute("INSERT INTO t VALUES(0, 'before')")
    live.commit()
    until("the first copy", lambda: archived("--after", live.position))
    start, since = live.position, now()
    db.execute("INSERT INTO t VALUES(1, 'a'), (2, 'b')")
    node.open("other").execute("CREATE TABLE u(a)")
    between = now()
    db.execute("DELETE FROM t")
    lines = [live.event() for _ in range(7)]
    until("the commits", lambda: archived("--after", start)[1:] == lines)
    expect(archived("--since", since)[1:], lines, "--since")
    expect(archived("--since", since, "--until", between)[1:], lines[:3], "--until")
    expect(ops(archived("--since", since, "--until", between, "--initial")[:3]), ["schema", "insert", "commit"], "--initial")
    mistake = archived("--since", between, "--summary")[-1]
    expect(mistake["tables"]["t"]["delete"], 3, "the summary")
    scene.program.require("export", "--from", "archive", "--before", mistake["position"], "app", "undone.db")
    with closing(sqlite3.connect(scene.folder / "undone.db")) as undone:
        expect(undone.execute("SELECT count(*) FROM t").fetchall(), [(3,)], "the rows before the mistake")
    expect(scene.changes("--from", "archive", "--since", "1 day ago", "app").fails(0, "the oldest moment")[-7:], lines, "an early --since")
    expect(ops(scene.changes("--from", "archive", "--since", now(), "app").fails(0, "last commit")), ["commit"], "a late --since")
    scene.changes("--from", "archive", "--since", "2 days ago", "--until", "1 day ago", "app").fails(1, "the oldest moment")
    history, term, index, _ = start.split("-")
    for lost in f"{history}-{term}-0-00000000", f"{int(history, 16) ^ 1:016x}-{term}-{index}-00000000":
        scene.changes("--from", "archive", "--after", lost, "app").fails(POSITION_LOST, "does not have")
    scene.changes("--from", "archive", "--after", lines[-1]["position"], "--until", between, "app").fails(1, "--until")
    live.kill()
    expect(scene.feed(node.address, "--after", lines[2]["position"]).event(), {**lines[2], "start": True}, "the first line after a resumption")
    expect(list(scene.folder.glob("dqlite-changes-*")), [], "temporary directories")

    # A consumer that has lost its directory catches up from the archive, and goes on live.
    last = archived("--after", start, "--state", "caught-up")[-1]["position"]
    db.execute("INSERT INTO t VALUES(3, 'live')")
    expect(scene.feed(node.address, "--after", last, state="caught-up").changes(), [insert(3, "live")], "the live change")


ALL = [
    a_slow_consumer_outlasts_the_log_and_a_stopped_one_is_told,
    options_choose_what_is_printed,
    a_lost_position_has_its_own_status,
    an_archive_gives_the_same_lines,
    values_lose_nothing,
    safe_integers_are_exact_as_doubles,
    vacuum_load_virtual_tables_and_deletion,
    damage_is_an_error,
    a_flipped_bit_in_the_state_gives_no_wrong_row,
    a_certificate_limits_the_databases,
]
