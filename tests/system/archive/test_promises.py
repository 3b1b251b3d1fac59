"""What the manual promises of an archive."""

import re
import shutil
import time
import urllib.request
from pathlib import Path

from archive.stores import in_each_store
from harness import ROOT, NodeProgram, free_address, retry, until
from harness.basics import first_node, now

ALL_ROWS = "SELECT * FROM t"
FILL = "WITH n(i) AS (VALUES(1) UNION ALL SELECT i + 1 FROM n WHERE i < ?) INSERT INTO t(a) SELECT hex(randomblob(?)) FROM n"
# A key for tests, and its public half.
KEY_FILE = ROOT / "crates/dqlite-archive/recorded/key"


@in_each_store
def test_a_mistake_is_undone_and_a_lost_site_restored(cluster, archive):
    location, hosted = archive.store.location, ("--archive", archive.store.location, "--archive-interval", "100ms")
    node, db = first_node(cluster, *hosted)
    archive.wait_for_rows([])
    # More than one object holds.
    db.execute(FILL, [300, 4000])
    node.open("other").execute("CREATE TABLE u AS SELECT 7 AS a")
    rows = db.query(ALL_ROWS)
    before = archive.wait_for_rows(rows)
    moment = now()
    db.execute("DELETE FROM t")
    mistake = archive.wait_for_rows([])
    for options in ("--at", moment), ("--before", mistake), ("--position", before.split("-")[2]):
        assert archive.export(*options)[1] == rows, f"{options}: other rows"
    archive.refused("the oldest moment", "export", "--from", location, "--at", "1 day ago", "app", "x.db")
    archive.refused("no database", "export", "--from", location, "none", "x.db")
    archive.run("load", "--servers", node.address, "--replace", "app", "out.db")
    db.execute("INSERT INTO t VALUES(-1, 'last')")
    rows = db.query(ALL_ROWS)
    # A node that stops has stored all.
    node.stop()

    address = free_address()
    output = archive.run("restore", "--new", "restored", "--address", address, "--from", location)
    assert "2 databases" in output and "position" in output, output
    restored = cluster.serve("restored", address, *hosted)
    assert retry("the rows", lambda: restored.open("app").query(ALL_ROWS)) == rows, "the restored node has other rows"
    assert restored.open("other").query("SELECT a FROM u") == [[7]], "the second database differs"
    restored.open("app").execute("DELETE FROM t WHERE id > 0")
    archive.wait_for_rows([[-1, "last"]])
    assert archive.export("--position", mistake)[1] == [], "the old timeline has changed"
    assert "has 2 clusters" in archive.run("export", "--from", location, "app", "out.db"), "no warning of the other timeline"
    assert (cluster.folder / "out.db").stat().st_mode & 0o077 == 0, "others can read the export"
    history = archive.run("history", "--verify", location)
    assert history.count("timeline") == 2 and "gap" not in history, history


@in_each_store
def test_old_objects_expire_and_an_idle_cluster_adds_none(cluster, archive):
    public = re.search(r"age1\w+", KEY_FILE.read_text())[0]
    location, key = archive.store.location, ("--identity", KEY_FILE)
    node, db = first_node(cluster)
    archiver = archive.archiver(node.address, "--keep-for", "1s", "--recipient", public)
    first = archive.wait_for_rows([], *key)
    archive.refused("give --identity", "export", "--from", location, "app", "x.db")
    oldest = [name for name in archive.store.objects() if "/log/" in name][0]

    def has_expired():
        db.execute("REPLACE INTO t VALUES(1, random())")
        time.sleep(0.1)
        return oldest not in archive.store.objects()

    until("the end of the first record", has_expired)
    archive.wait_for_rows(db.query(ALL_ROWS), *key)
    archive.refused("the oldest moment", "export", "--from", location, *key, "--position", first, "app", "x.db")

    def stays_the_same():
        objects = archive.store.objects()
        # Heartbeats come each second.
        time.sleep(2.5)
        return archive.store.objects() == objects

    until("a time without writes", stays_the_same)
    archiver.stop()
    archive.run("history", "--verify", *key, location)
    archive.run("archive", "--servers", node.address, "--forget")
    assert "archive" not in archive.run("status", "--servers", node.address), "status shows an archive that was forgotten"
    db.execute("INSERT INTO t VALUES(2, 'secret')")
    objects = archive.store.objects()
    archive.archiver(node.address).wait_for("the archive is encrypted")
    assert archive.store.objects() == objects, "an archiver without a key has written"


@in_each_store
def test_a_restart_loses_times_and_a_copied_directory_adds_nothing(cluster, archive):
    node, db = first_node(cluster)
    archiver = archive.archiver(node.address)
    archive.wait_for_rows([])
    archiver.stop()
    db.execute("INSERT INTO t VALUES(1, 'unarchived')")
    moment = now()
    node.stop()
    shutil.copytree(cluster.folder / "node", cluster.folder / "copy")
    cluster.start(node)
    retry("a commit", lambda: node.open("app").execute("REPLACE INTO t VALUES(2, 'original')"))
    archiver = archive.archiver(node.address)
    rows = [[1, "unarchived"], [2, "original"]]
    archive.wait_for_rows(rows)
    assert archive.export_uncertain(moment, "a restart has lost their times")[1] == []
    archive.refused("--position", "restore", "--new", "new", "--address", "a:1", "--from", archive.store.location, "--at", moment)
    assert not (cluster.folder / "new").exists()

    archiver.stop()
    node.stop()
    copy = cluster.serve("copy", node.address)
    retry("a commit", lambda: copy.open("app").execute("REPLACE INTO t VALUES(2, 'copy')"))
    archive.archiver(copy.address).wait_for("this cluster never had")
    assert archive.export()[1] == rows, "the copy has written into the archive"


@in_each_store
def test_a_store_that_is_down_shows_in_status_and_loses_nothing(cluster, archive):
    metrics = free_address()
    node, db = first_node(cluster, "--metrics", metrics)
    archive.archiver(node.address)
    status = "status", "--servers", node.address
    # Until the first copy is stored, status exits with 1.
    until("the archive in status", lambda: "archive: the newest stored commit" in cluster.program.attempt(*status))
    with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(f"http://{metrics}/metrics") as page:
        stored = re.search(r"^dqlite_archive_commit_timestamp_seconds\S* (\d+)", page.read().decode(), re.MULTILINE)
    assert stored and 0 <= time.time() - int(stored[1]) < 600, "the metric is wrong"
    archive.store.kill()
    db.execute("INSERT INTO t VALUES(1, 'meanwhile')")
    until("a degraded cluster", lambda: time.sleep(0.2) or cluster.program.outcome(*status)[0] == 1)
    archive.refused("the archive is stuck", *status)
    archive.store.start()
    archive.wait_for_rows([[1, "meanwhile"]])
    until("a healthy cluster", lambda: time.sleep(0.2) or cluster.program.outcome(*status)[0] == 0)


@in_each_store
def test_an_archive_is_expected_until_the_operator_says_otherwise(cluster, archive):
    node, _ = first_node(cluster)
    address, mark = node.address, cluster.folder / "node/archive-expected"
    archiver = archive.archiver(address, "--keep-for", "6m")
    until("the retention in status", lambda: "keeps commits for 6 minutes" in cluster.program.attempt("status", "--servers", address))
    archiver.stop()
    node.stop()
    cluster.start(node)
    until("the missing archiver", lambda: time.sleep(0.5) or "archive --forget" in str(cluster.status(node)["problems"]))
    archive.run("archive", "--servers", address, "--forget")
    node.stop()
    assert not mark.exists(), "--forget has not lasted"
    cluster.start(node, "--archive", archive.store.location)
    until("the expectation", mark.exists)
    node.stop()
    cluster.start(node, "--archive", "off")
    until("its end", lambda: not mark.exists())
    assert cluster.status(node)["archive"] is None, "status expects an archive that is off"


@in_each_store
def test_the_next_leader_archives_at_once(cluster, archive):
    """With this interval, any other takeover would take an hour."""
    first, _ = first_node(cluster)
    archiver = archive.archiver(first.address)
    archive.wait_for_rows([])
    hosted = "--join", first.address, "--archive", archive.store.location, "--archive-interval", "1h"
    servers = ",".join(cluster.serve(name, free_address(), *hosted).address for name in "ab")
    until("three voters", lambda: cluster.program.outcome("status", "--servers", servers)[1].count(" voter ") == 3)
    archiver.stop()
    first.stop()
    until("a commit", lambda: cluster.program.outcome("sql", "--servers", servers, "app", "REPLACE INTO t VALUES(1, 'later')")[0] == 0)
    archive.wait_for_rows([[1, "later"]])


@in_each_store
def test_followers_archive_what_the_leader_does_not(cluster, archive):
    """The leader has another location, and the followers share one."""
    leader, db = first_node(cluster, "--archive", "elsewhere")
    hosted = "--join", leader.address, "--archive", archive.store.location, "--archive-interval", "100ms"
    followers = [cluster.serve(name, free_address(), *hosted) for name in "ab"]
    archive.wait_for_rows([])
    until("three voters", lambda: cluster.program.outcome("status", "--servers", leader.address)[1].count(" voter ") == 3)
    until("a writer", lambda: next((it for it in followers if "archiving to" in it.output()), False)).kill()
    db.execute("INSERT INTO t VALUES(1, 'later')")
    archive.wait_for_rows([[1, "later"]])
    assert "gap" not in archive.run("history", archive.store.location), "a gap"


def test_refused_bases_show_in_status(cluster, archive):
    node, db = first_node(cluster)
    db.execute("CREATE TABLE filler AS SELECT zeroblob(2200000)")
    archive.archiver(node.address, "--keep-for", "1s")
    archive.wait_for_rows([])
    # The folder can be listed, as empty, but not written. So the only base is incomplete, and no other can replace it.
    parts = next(Path(archive.store.location).glob("*/parts"))
    parts.rename(cluster.folder / "lost")
    parts.symlink_to("nowhere")

    def problems():
        db.execute("REPLACE INTO t VALUES(1, random())")
        time.sleep(0.3)
        return cluster.status(node)["problems"]

    until("a degraded cluster", lambda: "/parts/" in str(problems()))
    parts.unlink()
    until("a healthy cluster", lambda: not problems())
    archive.wait_for_rows(db.query(ALL_ROWS))


def test_an_indirect_path_into_the_data_directory_is_refused(cluster, archive):
    (cluster.folder / "other").mkdir()
    (cluster.folder / "link").symlink_to(".")
    node, _ = first_node(cluster, "--archive", str(cluster.folder / "link/node-archive"))
    node.stop()
    for path in "link/node/archive", "other/../node/archive":
        archive.refused("outside the data directory", "--data", "node", "--archive", path)
    cluster.start(node).stop()


def test_a_relative_archive_does_not_move_with_the_current_directory(cluster):
    data, address = cluster.folder / "data", free_address()

    def program_in(name):
        (cluster.folder / name).mkdir(exist_ok=True)
        return NodeProgram(cluster.program.command, cluster.program.environment, cwd=cluster.folder / name)

    def archives(name, location, *options):
        with program_in(name).serve(data, address, "--archive", location, *options) as node:
            cluster.program.sql(address, "CREATE TABLE IF NOT EXISTS t(a); INSERT INTO t VALUES(1)")
            node.stop()
        return (cluster.folder / name / location / "dqlite-archive").exists()

    assert archives("home", "backups", "--address", address, "--new-cluster")
    program_in("cron").refuse("counts from the current directory", "--data", data, "--archive", "./backups")
    assert list((cluster.folder / "cron").iterdir()) == []
    assert archives("cron", str(cluster.folder / "home/backups"))
    # The archive has moved along, or the option has changed.
    (cluster.folder / "home").rename(cluster.folder / "renamed")
    assert archives("renamed", "backups")
    assert archives("cron", "other")


@in_each_store
def test_bad_input_is_refused(cluster, archive):
    node, _ = first_node(cluster)
    archive_to, location = ("archive", "--servers", node.address, "--to"), archive.store.location
    archive.refused("expected a directory or s3://BUCKET/PREFIX", *archive_to, "gs://bucket")
    archive.refused("without a node's data", *archive_to, "node")
    archive.refused("expected a public key", *archive_to, location, "--recipient", "age1x")
    archive.refused("with a unit", *archive_to, location, "--keep-for", "7")
    new = "--data", "new", "--address", free_address(), "--new-cluster"
    archive.refused("outside the data directory", *new, "--archive", "new/archive")
    archive.refused("--archive-keep-for", *new, "--archive", location, "--archive-keep-for", "soon")
    archive.refused("expected an archive", "history", "node")
    archive.refused("expected an archive", "restore", "--new", "new", "--address", "127.0.0.1:1", "--from", "missing")
    archive.refused("needs an archive", "export", "--from", "node", "--at", "1 minute ago", "app", "x.db")
    archive.refused("cannot be used with", "export", "--from", location, "--at", "14:02", "--position", "3", "app", "x.db")
    (cluster.folder / "empty").mkdir()
    (cluster.folder / "empty/dqlite-archive").touch()
    archive.refused("outside the archive", "export", "--from", "empty", "app", "empty/dqlite-archive")
    assert not (cluster.folder / "new").exists(), "a refused command has left a directory"
    archive.run("certificate", "--dir", "tls", "--client", "reader", "--database", "app")
    limited = "--cert", "tls/reader.crt", "--key", "tls/reader.key"
    archive.refused("for all databases", *archive_to, location, *limited)
