"""What the manual promises of an archive."""

import re
import shutil
import time
import urllib.request
from pathlib import Path

from harness import ROOT, free_address, until
from scene import check, now

ALL_ROWS = "SELECT * FROM t"
FILL = "WITH n(i) AS (VALUES(1) UNION ALL SELECT i + 1 FROM n WHERE i < ?) INSERT INTO t(a) SELECT hex(randomblob(?)) FROM n"
# A key for tests, and its public half.
KEY_FILE = ROOT / "crates/dqlite-archive/recorded/key"


def a_mistake_is_undone_and_a_lost_site_restored(scene):
    location, hosted = scene.store.location, ("--archive", scene.store.location, "--archive-interval", "100ms")
    node, db = scene.first_node(*hosted)
    scene.wait_for_rows([])
    # More than one object holds.
    db.execute(FILL, [300, 4000])
    node.open("other").execute("CREATE TABLE u AS SELECT 7 AS a")
    rows = db.query(ALL_ROWS)
    before = scene.wait_for_rows(rows)
    moment = now()
    db.execute("DELETE FROM t")
    mistake = scene.wait_for_rows([])
    for options in ("--at", moment), ("--before", mistake), ("--position", before.split("-")[2]):
        check(scene.export(*options)[1] == rows, f"{options}: other rows")
    scene.refused("the oldest moment", "export", "--from", location, "--at", "1 day ago", "app", "x.db")
    scene.refused("no database", "export", "--from", location, "none", "x.db")
    scene.run("load", "--servers", node.address, "--replace", "app", "out.db")
    db.execute("INSERT INTO t VALUES(-1, 'last')")
    rows = db.query(ALL_ROWS)
    # A node that stops has stored all.
    node.stop()

    address = free_address()
    output = scene.run("restore", "--new", "restored", "--address", address, "--from", location)
    check("2 databases" in output and "position" in output, output)
    restored = scene.serve("restored", address, *hosted)
    check(until("the rows", lambda: restored.open("app").query(ALL_ROWS)) == rows, "the restored node has other rows")
    check(restored.open("other").query("SELECT a FROM u") == [[7]], "the second database differs")
    restored.open("app").execute("DELETE FROM t WHERE id > 0")
    scene.wait_for_rows([[-1, "last"]])
    check(scene.export("--position", mistake)[1] == [], "the old timeline has changed")
    check("has 2 clusters" in scene.run("export", "--from", location, "app", "out.db"), "no warning of the other timeline")
    check((scene.folder / "out.db").stat().st_mode & 0o077 == 0, "others can read the export")
    history = scene.run("history", "--verify", location)
    check(history.count("timeline") == 2 and "gap" not in history, history)


def old_objects_expire_and_an_idle_cluster_adds_none(scene):
    public = re.search(r"age1\w+", KEY_FILE.read_text())[0]
    location, key = scene.store.location, ("--identity", KEY_FILE)
    node, db = scene.first_node()
    archiver = scene.archiver(node.address, "--keep-for", "1s", "--recipient", public)
    first = scene.wait_for_rows([], *key)
    scene.refused("give --identity", "export", "--from", location, "app", "x.db")
    oldest = [name for name in scene.store.objects() if "/log/" in name][0]

    def has_expired():
        db.execute("REPLACE INTO t VALUES(1, random())")
        time.sleep(0.1)
        return oldest not in scene.store.objects()

    until("the end of the first record", has_expired)
    scene.wait_for_rows(db.query(ALL_ROWS), *key)
    scene.refused("the oldest moment", "export", "--from", location, *key, "--position", first, "app", "x.db")

    def stays_the_same():
        objects = scene.store.objects()
        # Heartbeats come each second.
        time.sleep(2.5)
        return scene.store.objects() == objects

    until("a time without writes", stays_the_same)
    archiver.stop()
    scene.run("history", "--verify", *key, location)
    scene.run("archive", "--servers", node.address, "--forget")
    check("archive" not in scene.run("status", "--servers", node.address), "status shows an archive that was forgotten")
    db.execute("INSERT INTO t VALUES(2, 'secret')")
    objects = scene.store.objects()
    scene.archiver(node.address).wait_for("the archive is encrypted")
    check(scene.store.objects() == objects, "an archiver without a key has written")


def a_restart_loses_times_and_a_copied_directory_adds_nothing(scene):
    node, db = scene.first_node()
    archiver = scene.archiver(node.address)
    scene.wait_for_rows([])
    archiver.stop()
    db.execute("INSERT INTO t VALUES(1, 'unarchived')")
    moment = now()
    node.stop()
    shutil.copytree(scene.folder / "node", scene.folder / "copy")
    node = scene.serve("node", node.address)
    until("a commit", lambda: node.open("app").execute("REPLACE INTO t VALUES(2, 'original')"))
    archiver = scene.archiver(node.address)
    rows = [[1, "unarchived"], [2, "original"]]
    scene.wait_for_rows(rows)
    output = scene.run("export", "--from", scene.store.location, "--at", moment, "app", "out.db")
    check("a restart has lost their times" in output, output)

    archiver.stop()
    node.stop()
    copy = scene.serve("copy", node.address)
    until("a commit", lambda: copy.open("app").execute("REPLACE INTO t VALUES(2, 'copy')"))
    scene.archiver(copy.address).wait_for("this cluster never had")
    check(scene.export()[1] == rows, "the copy has written into the archive")


def a_store_that_is_down_shows_in_status_and_loses_nothing(scene):
    metrics = free_address()
    node, db = scene.first_node("--metrics", metrics)
    scene.archiver(node.address)
    status = "status", "--servers", node.address
    until("the archive in status", lambda: "archive: the newest stored commit" in scene.run(*status))
    with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(f"http://{metrics}/metrics") as page:
        stored = re.search(r"^dqlite_archive_commit_timestamp_seconds\S* (\d+)", page.read().decode(), re.MULTILINE)
    check(stored and 0 <= time.time() - int(stored[1]) < 600, "the metric is wrong")
    scene.store.kill()
    db.execute("INSERT INTO t VALUES(1, 'meanwhile')")
    until("a degraded cluster", lambda: time.sleep(0.2) or scene.attempt(*status)[0] == 1)
    scene.refused("the archive is stuck", *status)
    scene.store.start()
    scene.wait_for_rows([[1, "meanwhile"]])
    until("a healthy cluster", lambda: time.sleep(0.2) or scene.attempt(*status)[0] == 0)


def an_archive_is_expected_until_the_operator_says_otherwise(scene):
    node, _ = scene.first_node()
    address, mark = node.address, scene.folder / "node/archive-expected"
    archiver = scene.archiver(address, "--keep-for", "6m")
    until("the retention in status", lambda: "keeps commits for 6 minutes" in scene.run("status", "--servers", address))
    archiver.stop()
    node.stop()
    node = scene.serve("node", address)
    until("the missing archiver", lambda: time.sleep(0.5) or "archive --forget" in str(scene.status(address)["problems"]))
    scene.run("archive", "--servers", address, "--forget")
    node.stop()
    check(not mark.exists(), "--forget has not lasted")
    node = scene.serve("node", address, "--archive", scene.store.location)
    until("the expectation", mark.exists)
    node.stop()
    scene.serve("node", address, "--archive", "off")
    until("its end", lambda: not mark.exists())
    check(scene.status(address)["archive"] is None, "status expects an archive that is off")


def the_next_leader_archives_at_once(scene):
    """With this interval, any other takeover would take an hour."""
    first, _ = scene.first_node()
    archiver = scene.archiver(first.address)
    scene.wait_for_rows([])
    hosted = "--join", first.address, "--archive", scene.store.location, "--archive-interval", "1h"
    servers = ",".join(scene.serve(name, free_address(), *hosted).address for name in "ab")
    until("three voters", lambda: scene.attempt("status", "--servers", servers)[1].count(" voter ") == 3)
    archiver.stop()
    first.stop()
    until("a commit", lambda: scene.attempt("sql", "--servers", servers, "app", "REPLACE INTO t VALUES(1, 'later')")[0] == 0)
    scene.wait_for_rows([[1, "later"]])


def followers_archive_what_the_leader_does_not(scene):
    """The leader has another location, and the followers share one."""
    leader, db = scene.first_node("--archive", "elsewhere")
    hosted = "--join", leader.address, "--archive", scene.store.location, "--archive-interval", "100ms"
    followers = [scene.serve(name, free_address(), *hosted) for name in "ab"]
    scene.wait_for_rows([])
    until("three voters", lambda: scene.attempt("status", "--servers", leader.address)[1].count(" voter ") == 3)
    until("a writer", lambda: next((it for it in followers if "archiving to" in it.output()), False)).kill()
    db.execute("INSERT INTO t VALUES(1, 'later')")
    scene.wait_for_rows([[1, "later"]])
    check("gap" not in scene.run("history", scene.store.location), "a gap")


def refused_bases_show_in_status(scene):
    node, db = scene.first_node()
    db.execute("CREATE TABLE filler AS SELECT zeroblob(2200000)")
    scene.archiver(node.address, "--keep-for", "1s")
    scene.wait_for_rows([])
    # The folder can be listed, as empty, but not written. So the only base is incomplete, and no other can replace it.
    parts = next(Path(scene.store.location).glob("*/parts"))
    parts.rename(scene.folder / "lost")
    parts.symlink_to("nowhere")

    def problems():
        db.execute("REPLACE INTO t VALUES(1, random())")
        time.sleep(0.3)
        return scene.status(node.address)["problems"]

    until("a degraded cluster", lambda: "/parts/" in str(problems()))
    parts.unlink()
    until("a healthy cluster", lambda: not problems())
    scene.wait_for_rows(db.query(ALL_ROWS))


def bad_input_is_refused(scene):
    node, _ = scene.first_node()
    archive, location = ("archive", "--servers", node.address, "--to"), scene.store.location
    scene.refused("s3://BUCKET/PREFIX expected", *archive, "gs://bucket")
    scene.refused("without a node's data", *archive, "node")
    scene.refused("public key expected", *archive, location, "--recipient", "age1x")
    scene.refused("with a unit", *archive, location, "--keep-for", "7")
    new = "--data", "new", "--address", free_address(), "--new-cluster"
    scene.refused("outside the data directory", *new, "--archive", "new/archive")
    scene.refused("--archive-keep-for", *new, "--archive", location, "--archive-keep-for", "soon")
    scene.refused("an archive expected", "history", "node")
    scene.refused("an archive expected", "restore", "--new", "new", "--address", "127.0.0.1:1", "--from", "missing")
    scene.refused("needs an archive", "export", "--from", "node", "--at", "1 minute ago", "app", "x.db")
    scene.refused("cannot be used with", "export", "--from", location, "--at", "14:02", "--position", "3", "app", "x.db")
    (scene.folder / "empty").mkdir()
    (scene.folder / "empty/dqlite-archive").touch()
    scene.refused("outside the archive", "export", "--from", "empty", "app", "empty/dqlite-archive")
    check(not (scene.folder / "new").exists(), "a refused command has left a directory")
    scene.run("certificate", "--dir", "tls", "--client", "reader", "--database", "app")
    limited = "--cert", "tls/reader.crt", "--key", "tls/reader.key"
    scene.refused("for all databases", *archive, location, *limited)


IN_DIRECTORIES = [refused_bases_show_in_status]
ALL = [
    an_archive_is_expected_until_the_operator_says_otherwise,
    the_next_leader_archives_at_once,
    followers_archive_what_the_leader_does_not,
    a_store_that_is_down_shows_in_status_and_loses_nothing,
    old_objects_expire_and_an_idle_cluster_adds_none,
    a_mistake_is_undone_and_a_lost_site_restored,
    a_restart_loses_times_and_a_copied_directory_adds_nothing,
    bad_input_is_refused,
]
