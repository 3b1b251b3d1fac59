"""What the manual promises of the feed."""

import datetime
import json
import shutil
import sqlite3
from contextlib import closing

import pytest
from changes.feeds import POSITION_LOST, changes, follow, insert
from harness import free_address, retry, until
from harness.basics import first_node, now
from harness.waiting import TIMEOUT


def brief(events):
    return [f"{event['op']} {event['table']}" for event in events]


def test_values_lose_nothing(cluster):
    node, db = first_node(cluster)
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
    schema, *rows = follow(cluster, node.address, "--initial").commit()
    # As text, since 2 equals 2.0.
    assert repr(rows) == repr([insert(key, value) for key, value in enumerate(values.values(), 1)]), "the rows"
    columns = [{"name": "id", "type": "INTEGER", "default": None}, {"name": "a", "type": "", "default": None}]
    table = {"name": "t", "sql": "CREATE TABLE t(id INTEGER PRIMARY KEY, a)", "key": ["id"], "columns": columns}
    assert schema == {"op": "schema", "table": "t", "type": "table", "new": table, "start": True}, "the schema"
    raw = follow(cluster, node.address, "--initial", state="raw").process.stdout
    assert all(raw.readline().decode("ascii").rstrip("\n").isprintable() for _ in range(len(values) + 1)), "printable lines"


def test_safe_integers_are_exact_as_doubles(cluster):
    node, db = first_node(cluster)
    db.execute(f"CREATE TABLE u(a, b, c DEFAULT {2**53}); INSERT INTO u(rowid, a, b) VALUES({-(2**63)}, {2**53 - 1}, {-(2**53)})")
    schema, row = follow(cluster, node.address, "--initial", "--safe-integers", "--table", "u").commit()
    least, low, high = ({"integer": str(value)} for value in (-(2**63), -(2**53), 2**53))
    assert (row["rowid"], row["new"], schema["new"]["columns"][2]["default"]) == (least, {"a": 2**53 - 1, "b": low, "c": high}, high), "the integers"


def test_options_choose_what_is_printed(cluster):
    node, db = first_node(cluster)
    everything, summary = follow(cluster, node.address), follow(cluster, node.address, "--summary", state="summary")
    chosen = follow(cluster, node.address, "--table", "PLAIN", state="chosen")
    unborn = follow(cluster, node.address, state="unborn", database="later")
    assert [feed.commit() for feed in (everything, summary, chosen, unborn)] == [[]] * 4, "the first lines"
    assert ("no table 'PLAIN'" in chosen.errors(), "does not exist yet" in unborn.errors()) == (True, True), "the warnings"
    node.open("later").execute("CREATE TABLE elsewhere(a)")
    db.execute("BEGIN; INSERT INTO t(a) VALUES(1), (2), (3); DELETE FROM t WHERE a = 3; CREATE TABLE plain(a); INSERT INTO plain VALUES('x'); COMMIT")
    assert brief(everything.commit()) == ["schema plain", "insert t", "insert t", "insert plain"], "all changes"
    assert chosen.commit()[1:] == [{"op": "insert", "table": "plain", "rowid": 1, "new": {"a": "x"}}], "one table"
    assert brief(unborn.changes()) == ["schema elsewhere"], "a new database"
    line, none = summary.event(), {"insert": 0, "update": 0, "delete": 0, "schema": 0}
    assert line["tables"] == {"t": {**none, "insert": 2}, "plain": {**none, "insert": 1, "schema": 1}}, "the summary"
    assert line["position"] == everything.position, "its position"
    datetime.datetime.strptime(line["time"], "%Y-%m-%dT%H:%M:%S.%fZ")
    db.execute("DELETE FROM t")
    assert (everything.commit()[0], chosen.commit()) == ({"op": "delete", "table": "t", "old": {"id": 1, "a": 1}}, []), "a deletion"
    assert chosen.position == everything.position, "the position of a commit to another table"

    chosen.process.stdout.close()
    assert chosen.process.wait(TIMEOUT) == 0, "the status of an idle feed whose consumer has gone"
    follow(cluster, node.address, state="chosen", database="later").fails(1, "belongs to the database 'app'")
    follow(cluster, node.address).fails(1, "another process")
    follow(cluster, free_address(), "--timeout", "0", "--from-now", state="chosen").fails(1, "no server can be followed")
    for wrong in ["--after", "12"], ["--initial", "--after", everything.position], ["--since", "12:00"], ["--from", "archive"]:
        follow(cluster, node.address, *wrong).fails(2, wrong[0])


def test_vacuum_load_virtual_tables_and_deletion(cluster):
    node, db = first_node(cluster)
    db.execute("INSERT INTO t VALUES(1, 'same'), (2, 'old'), (3, zeroblob(50000)); DELETE FROM t WHERE id = 3")
    feed = follow(cluster, node.address)
    feed.commit()
    db.execute("VACUUM")
    assert feed.commit() == [], "VACUUM"
    with closing(sqlite3.connect(cluster.folder / "file.db")) as file:
        file.executescript("CREATE TABLE first(a); CREATE TABLE t(id INTEGER PRIMARY KEY, a); INSERT INTO t VALUES(1, 'same'), (2, 'new')")
    cluster.program.require("load", "--servers", node.address, "--replace", "app", "file.db")
    assert brief(feed.changes()) == ["schema first", "update t"], "load"
    db = node.open("app")
    db.execute("CREATE VIRTUAL TABLE words USING fts5(a)")
    assert "schema words" in brief(feed.changes()), "a virtual table"
    db.execute("INSERT INTO words VALUES('hello')")
    events = {event["table"]: event.get("new") for event in feed.changes()}
    assert ("words" in events, events["words_content"]) == (False, {"id": 1, "c0": "hello"}), "its shadow table"
    db.execute("BEGIN IMMEDIATE; PRAGMA delete_database; COMMIT")
    assert brief(feed.changes()).count("delete t") == 2, "the deletion of the database"


def test_damage_is_an_error(cluster):
    node, db = first_node(cluster)
    feed = follow(cluster, node.address)
    feed.commit()
    db.execute("CREATE TABLE u(a)")
    feed.commit()
    db.execute("PRAGMA writable_schema = ON; UPDATE sqlite_master SET rootpage = 2 WHERE name = 'u'")
    assert feed.fails(1, "damaged") == [], "the events of a commit that shares a page between tables"


def test_a_flipped_bit_in_the_state_gives_no_wrong_row(cluster):
    def flip(name, old, new):
        with (cluster.folder / "state/replica/databases" / name).open("r+b") as file:
            file.seek(file.read().index(old))
            file.write(new)

    node, db = first_node(cluster)
    db.execute("INSERT INTO t VALUES(1, 'written')")
    feed = follow(cluster, node.address)
    feed.commit()
    flip("0", b"written", b"vritten")
    db.execute("INSERT INTO t VALUES(2, 'next')")
    assert feed.fails(1, "the local copy is damaged") == [], "the events from a damaged page"
    follow(cluster, node.address, "--after", feed.position).fails(POSITION_LOST, "the local copy is damaged")
    follow(cluster, node.address).fails(POSITION_LOST, "the local copy is damaged")

    feed = follow(cluster, node.address, "--initial")
    assert [event["new"]["a"] for event in feed.changes() if event["op"] != "schema"] == ["written", "next"], "the rows of a new copy"
    feed.kill()
    flip("names", b"app", b"aqp")
    follow(cluster, node.address, "--after", feed.position).fails(POSITION_LOST, "the local copy is damaged")


def test_a_lost_position_has_its_own_status(cluster):
    node, db = first_node(cluster)
    feed = follow(cluster, node.address, "--journal", "1")
    feed.commit()
    first = feed.position
    for key in range(8):
        db.execute("REPLACE INTO t VALUES(1, randomblob(500000))" if key < 7 else "DELETE FROM t")
        feed.commit()
    feed.kill()
    history, term, index, _ = feed.position.split("-")
    other, _ = first_node(cluster, name="other")

    def refused(text, position, servers=node.address, state="state"):
        events = follow(cluster, servers, "--timeout", "0", "--after", position, state=state).fails(POSITION_LOST, text)
        assert [event for event in events if event.get("position") != position] == [], f"the events after {position}"

    refused("too old", first)
    refused("no copy", feed.position, state="empty")
    refused("another cluster", f"{int(history, 16) ^ 1:016x}-{term}-{index}-00000000")
    refused("another history", f"{history}-{term}-{int(index) + 1000}-00000000")
    refused("--initial", feed.position, other.address)

    # A directory that is older than the consumer catches up in silence.
    shutil.copytree(cluster.folder / "state", cluster.folder / "older")
    feed = follow(cluster, node.address, "--after", feed.position)
    db.execute("INSERT INTO t VALUES(1, 'seen')")
    assert feed.changes() == [insert(1, "seen")], "the change after all refusals"
    db.execute("INSERT INTO t VALUES(2, 'next')")
    assert follow(cluster, node.address, "--after", feed.position, state="older").changes() == [insert(2, "next")], "the next one"

    # A power failure can leave pages that the journal does not know.
    feed.kill()
    largest = max((path for path in (cluster.folder / "state/replica/databases").iterdir()), key=lambda path: path.stat().st_size)
    with largest.open("r+b") as file:
        file.seek(5000)
        file.write(b"torn")
    refused("damaged", feed.position)
    assert len(follow(cluster, node.address, "--initial").commit()) == 3, "the events of a new start"


@pytest.mark.full
def test_a_slow_consumer_outlasts_the_log_and_a_stopped_one_is_told(cluster, c_host):
    node, db = first_node(cluster, "snapshot=64,64", host=c_host)
    slow, stopped, pace = follow(cluster, node.address), *(follow(cluster, node.address, state=name) for name in ("stopped", "pace"))
    assert [feed.commit() for feed in (slow, stopped, pace)] == [[]] * 3, "the first lines"
    stopped.kill()
    # Nobody reads the slow feed meanwhile, so its pipe is soon full.
    for key in range(500):
        db.execute("REPLACE INTO t VALUES(1, ?)", [f"{key:04}" * 3000])
        pace.commit()
    assert [int(slow.changes()[0]["new"]["a"][:4]) for _ in range(500)] == list(range(500)), "the changes"
    events = follow(cluster, node.address, "--after", stopped.position, state="stopped").fails(POSITION_LOST, "--initial")
    assert [event["op"] for event in events] == ["commit"], "the events before the gap"


def test_a_certificate_limits_the_databases(cluster):
    address = free_address()
    cluster.program.require("certificate", "--dir", "certs", "127.0.0.1")
    cluster.program.require("certificate", "--dir", "certs", "--client", "reader", "--database", "app", "--read-only")
    full, limited = (["--cert", f"certs/{name}.crt", "--key", f"certs/{name}.key"] for name in ("1", "reader"))
    cluster.serve("node", address, "--new-cluster", *full)
    for database in "secret", "app":
        cluster.program.require("sql", "--servers", address, *full, database, f"CREATE TABLE t(id INTEGER PRIMARY KEY, a); INSERT INTO t VALUES(1, '{database}')")
    feed = follow(cluster, address, *limited, "--initial")
    assert feed.commit()[1:] == [insert(1, "app")], "its database"
    for database in "secret", "app":
        cluster.program.require("sql", "--servers", address, *full, database, f"INSERT INTO t VALUES(2, '{database}')")
    assert feed.commit() == [insert(2, "app")], "the next commit"
    assert follow(cluster, address, *limited, "--initial", state="other", database="secret").fails(1, "secret") == [], "another database"


def test_an_archive_gives_the_same_lines(cluster):
    node, db = first_node(cluster, "--archive", "archive", "--archive-interval", "100ms")

    def archived(*options):
        return [json.loads(line) for line in cluster.program.attempt("changes", "--from", "archive", *options, "app").splitlines()]

    def ops(events):
        return [event["op"] for event in events]

    live = follow(cluster, node.address)
    live.commit()
    db.execute("INSERT INTO t VALUES(0, 'before')")
    live.commit()
    retry("the first copy", lambda: archived("--after", live.position))
    start, since = live.position, now()
    db.execute("INSERT INTO t VALUES(1, 'a'), (2, 'b')")
    node.open("other").execute("CREATE TABLE u(a)")
    between = now()
    db.execute("DELETE FROM t")
    lines = [live.event() for _ in range(7)]
    until("the commits", lambda: archived("--after", start)[1:] == lines)
    assert archived("--since", since)[1:] == lines, "--since"
    assert archived("--since", since, "--until", between)[1:] == lines[:3], "--until"
    assert ops(archived("--since", since, "--until", between, "--initial")[:3]) == ["schema", "insert", "commit"], "--initial"
    mistake = archived("--since", between, "--summary")[-1]
    assert mistake["tables"]["t"]["delete"] == 3, "the summary"
    cluster.program.require("export", "--from", "archive", "--before", mistake["position"], "app", "undone.db")
    with closing(sqlite3.connect(cluster.folder / "undone.db")) as undone:
        assert undone.execute("SELECT count(*) FROM t").fetchall() == [(3,)], "the rows before the mistake"
    assert changes(cluster, "--from", "archive", "--since", "1 day ago", "app").fails(0, "the oldest moment")[-7:] == lines, "an early --since"
    assert ops(changes(cluster, "--from", "archive", "--since", now(), "app").fails(0, "last commit")) == ["commit"], "a late --since"
    changes(cluster, "--from", "archive", "--since", "2 days ago", "--until", "1 day ago", "app").fails(1, "the oldest moment")
    history, term, index, _ = start.split("-")
    for lost in f"{history}-{term}-0-00000000", f"{int(history, 16) ^ 1:016x}-{term}-{index}-00000000":
        changes(cluster, "--from", "archive", "--after", lost, "app").fails(POSITION_LOST, "does not have")
    changes(cluster, "--from", "archive", "--after", lines[-1]["position"], "--until", between, "app").fails(1, "--until")
    live.kill()
    assert follow(cluster, node.address, "--after", lines[2]["position"]).event() == {**lines[2], "start": True}, "the first line after a resumption"
    assert list(cluster.folder.glob("dqlite-changes-*")) == [], "temporary directories"

    # A consumer that has lost its directory catches up from the archive, and goes on live.
    last = archived("--after", start, "--state", "caught-up")[-1]["position"]
    db.execute("INSERT INTO t VALUES(3, 'live')")
    assert follow(cluster, node.address, "--after", last, state="caught-up").changes() == [insert(3, "live")], "the live change"
