"""Flips a bit in each kind of file of a running node, then takes its data out in every way.

A dump, a backup, the feed, an archive, an export and a new member each get the value that was written, or an error.
"""

import json
import random
import shutil
import sqlite3
from contextlib import closing

import pytest
from harness import Failure, Unavailable, retry, until

# Random letters stand literally in a compressed file.
VALUE = "".join(random.Random(1).choices("bcdefghijklmnopqrstuvwxy", k=60))
SNAPSHOTS, PAGE_TABLES = "snapshot=16,16", {"LIBDQLITE_TEST_CACHE_PAGES": "16"}
REWRITTEN = "the newest snapshot cannot be read, writing another one"
UNREADABLE = "cannot read a page from its disk"


class Source:
    """A node, and the ways out of it. Each returns the values that came out, or None after an error."""

    def __init__(self, cluster, c_host):
        self._cluster, self._host, self._program, self.folder = cluster, c_host, cluster.program, cluster.folder
        self.node = cluster.new(host=c_host, environment={"LIBDQLITE_TRACE": "3"})
        self.data, self.address = self.node.directory, self.node.address

    def start(self, *options, **variables):
        self._cluster.start(self.node, *options, environment=variables)
        self.db = retry("a leader", lambda: self.node.open("app"))
        self.db.execute("CREATE TABLE IF NOT EXISTS kept(v); CREATE TABLE IF NOT EXISTS other(a)")

    def write_snapshots(self, *options, **variables):
        """Leaves a stopped node that has the value in its snapshots, and not in its log."""
        self.start()
        self.db.execute("INSERT INTO kept VALUES(?)", [VALUE])

        def has_snapshots():
            self.db.execute("INSERT INTO other VALUES(zeroblob(3000))")
            return min((int(path.name.split("-")[2]) for path in self.data.glob("snapshot-*[0-9]")), default=0) > 40

        # A stop closes the segment, so that a snapshot can delete it.
        self.node.stop()
        self.start(SNAPSHOTS, *options, **variables)
        until("two snapshots", has_snapshots)
        self.node.stop()

    def flip(self, pattern, text=VALUE[20:40]):
        """Flips a bit in all such files, wherever they have the text."""
        count = 0
        for path in self.data.glob(pattern):
            with path.open("r+b") as file:
                content, at = file.read(), -1
                while (at := content.find(text.encode(), at + 1)) >= 0:
                    file.seek(at)
                    count += file.write(bytes([content[at] ^ 1]))
        assert count > 0, f"a flipped bit in {pattern}"

    def dump(self):
        try:
            (_, content), _ = self.node.call("dump", filename="app")["files"]
        except Failure:
            return None
        (self.folder / "dump.db").write_bytes(content)
        return self._values(self.folder / "dump.db")

    def backup(self):
        return self._written("backup", "--servers", self.address, "--timeout", "5")

    def export(self):
        shutil.copytree(self.data, self.folder / "copy")
        return self._written("export", "--from", self.folder / "copy")

    def feed(self, *options):
        with self._command("changes", "--servers", self.address, "--state", self.folder / "state", *options, "app") as feed:
            commits = 2 if "--after" in options else 1
            until("the feed", lambda: feed.exit_status() is not None or feed.output().count('"commit"') >= commits or UNREADABLE in feed.output())
            events = [json.loads(line) for line in feed.output().splitlines(keepends=True) if line.startswith("{") and line.endswith("\n")]
        self.position = events and events[-1].get("position")
        return [event["new"]["v"] for event in events if event["op"] != "schema" and event.get("table") == "kept"] or None

    def archive(self, is_empty=False):
        with self._command("archive", "--servers", self.address, "--to", self.folder / "archive", "--interval", "100ms") as archiver:

            def stored():
                values = self._written("export", "--from", self.folder / "archive")
                if values or (is_empty and values == []) or UNREADABLE in archiver.output():
                    return values
                raise Unavailable("nothing is stored yet")

            return retry("the archive", stored)

    def peer(self):
        peer = self.start_peer()
        self._cluster.assign(peer, "voter")

        def read(leader):
            if leader is self.node:
                leader.call("transfer", id=2)
            return [value for (value,) in peer.open("app").query("SELECT v FROM kept")]

        return self._cluster.on_leader(read, retry=Failure)

    def start_peer(self):
        return self._cluster.start(self._cluster.new(host=self._host, directory="peer"))

    def check_copies(self, wanted):
        found = {"dump": self.dump(), "backup": self.backup(), "feed": self.feed("--initial"), "archive": self.archive()}
        assert found == dict.fromkeys(found, wanted), "the copies"
        assert self.export() is None, "the export"

    def _command(self, *words):
        return self._cluster.spawn(words[0], *self._program.command, *words)

    def _written(self, *words):
        file = self.folder / "out.db"
        return None if self._program.run(*words, "app", file).returncode else self._values(file)

    @staticmethod
    def _values(file):
        with closing(sqlite3.connect(file)) as db:
            return [value for (value,) in db.execute("SELECT v FROM kept")]


@pytest.fixture
def source(cluster, c_host):
    return Source(cluster, c_host)


def is_replaced(source):
    source.check_copies([VALUE])
    assert source.peer() == [VALUE], "the new member"
    source.node.wait_for(REWRITTEN)
    source.node.kill()
    shutil.rmtree(source.folder / "copy")
    assert source.export() == [VALUE], "the export of the new snapshot"


def test_compressed_snapshot(source):
    source.write_snapshots("compress=1")
    source.start()
    source.flip("snapshot-*")
    is_replaced(source)


def test_uncompressed_snapshot(source):
    source.write_snapshots("compress=0")
    source.start()
    source.flip("snapshot-*")
    is_replaced(source)


def test_snapshot_metadata(source):
    source.write_snapshots()
    source.start()
    source.flip("snapshot-*.meta", source.address)
    is_replaced(source)


def start_without_checksums(source):
    """As the C library writes an uncompressed snapshot."""
    source.write_snapshots("compress=0")
    for path in source.data.glob("snapshot-*.meta"):
        content = path.read_bytes()
        path.write_bytes(content[:12] + bytes(4) + content[16:])
    source.start()


def test_snapshot_without_checksum(source):
    start_without_checksums(source)
    source.flip("snapshot-*")
    assert source.peer() == [VALUE], "the new member"
    source.node.wait_for(REWRITTEN)


def test_intact_snapshot_without_checksum(source):
    start_without_checksums(source)
    assert (source.peer(), REWRITTEN in source.node.output()) == ([VALUE], False), "the new member, and a new snapshot"


def test_page_table(source):
    source.write_snapshots(**PAGE_TABLES)
    source.start(**PAGE_TABLES)
    source.flip("snapshot-*", "TABLE kept")
    is_replaced(source)


def test_page_file(source):
    """The node has no other copy of the page."""
    source.write_snapshots(**PAGE_TABLES)
    source.start(**PAGE_TABLES)
    # The log may still have the page, and would repair it.
    source.flip("*")
    source.check_copies(None)
    peer = source.start_peer()
    source.node.call("add", id=2, address=peer.address)
    source.node.call("assign", id=2, role=1)
    source.node.wait_for("node 2 did not get its snapshot, attempt 2")
    assert list(source.folder.glob("peer/snapshot-*")) == [], "the snapshots of the new member"


@pytest.mark.full
def test_log_segment(source):
    no_snapshots = "snapshot=1024,1024"
    source.start(no_snapshots)
    source.feed()
    source.archive(is_empty=True)
    # Larger than the cache of the log, and read in parts.
    source.db.execute(f"BEGIN; INSERT INTO kept VALUES('{VALUE}'); INSERT INTO other VALUES(zeroblob(17000000)); COMMIT")
    source.db.execute("DELETE FROM other")
    source.node.stop()
    source.start(no_snapshots)
    source.flip("0*-0*")
    assert source.feed("--after", source.position) is None, "the feed that resumes"
    source.check_copies([VALUE])
    assert source.peer() == [VALUE], "the new member"
