"""Health means that a plain restore gives this cluster's data. Otherwise `status` says so, and its remedy can be pasted."""

import re
import shlex
from pathlib import Path

import pytest
from archive.commands import stop_either_way
from harness import ROOT, free_address, until

KEY_FILE = ROOT / "crates/dqlite-archive/recorded/key"


class Site:
    """Clusters of one node, which share an archive."""

    def __init__(self, cluster, archive):
        self._cluster, self._archive, self.location = cluster, archive, archive.store.location

    def found(self, *options):
        options = "--new-cluster", "--archive", self.location, "--archive-interval", "20ms", *options
        return self._cluster.serve(f"node{len(list(self._cluster)) + 1}", free_address(), *options)

    def write(self, node, word):
        sql = f"CREATE TABLE IF NOT EXISTS t(id INTEGER PRIMARY KEY, a); REPLACE INTO t VALUES(1, '{word}')"
        self._cluster.execute(sql, among=[node])

    def ask(self, node, command, *words):
        return self._cluster.program.outcome(command, "--servers", node.address, *words)

    def problem(self, node, text):
        """Waits until the cluster is degraded, and returns the line with this text."""

        def find():
            status, output = self.ask(node, "status")
            return status == 1 and next((line for line in output.splitlines() if text in line), False)

        return until(f"a problem with '{text}'", find)

    def paste(self, line, *more):
        self._archive.run(*shlex.split(line.rpartition("dqlite-node ")[2]), *more)

    def confirm(self, node):
        line = self.problem(node, "dqlite-node confirm")
        status, output = self.ask(node, "verify", "--from", self.location)
        assert status == 1, output
        self.paste(line)

    def expect(self, node, word, *options):
        """A plain export, `verify --from` and `status` agree."""
        self._archive.wait_for_rows([[1, word]], *options)
        self._archive.run("verify", "--servers", node.address, "--from", self.location, *options)
        until("a report of the archiver", lambda: "has all since" in self.ask(node, "status")[1])
        self._cluster.wait_until_healthy(node)


@pytest.fixture
def site(cluster, archive):
    return Site(cluster, archive)


@pytest.fixture
def owner(site):
    node = site.found()
    site.write(node, "real")
    site.expect(node, "real")
    return node


@pytest.mark.parametrize("word", ["real", "later"], ids=["idle", "busy"])
def test_the_owner_notices_a_rehearsal_with_its_options(site, archive, owner, word):
    rehearsal = site.found("--restore-if-empty")
    site.write(rehearsal, "masked")
    archive.wait_for_rows([[1, "masked"]])
    rehearsal.stop()
    if word == "later":
        site.write(owner, word)
    site.confirm(owner)
    site.expect(owner, word)


def test_the_owner_notices_a_copy_of_its_disk(site, cluster, archive, owner):
    position, image = archive.export()[0], cluster.image(owner)
    site.write(owner, "masked")
    archive.wait_for_rows([[1, "masked"]])
    cluster.roll_back(owner, image)
    site.write(cluster.start(owner), "later")
    site.confirm(owner)
    site.expect(owner, "later")
    status, output = cluster.program.outcome("changes", "--from", site.location, "--after", position, "app")
    assert status == 3 and "masked" not in output, output


def test_a_node_that_was_rolled_back_offers_to_restore_the_newer_data(site, cluster, archive, owner):
    image = cluster.image(owner)
    site.write(owner, "newer")
    archive.wait_for_rows([[1, "newer"]])
    cluster.roll_back(owner, image)
    line = site.problem(cluster.start(owner), "dqlite-node confirm")
    option = re.search(r"move the nodes' directories away .* restore with (--timeline \w+)", line)[1].split()
    stop_either_way(owner)
    owner.directory.rename(cluster.folder / "older")
    archive.run("restore", "--new", owner.directory, "--address", owner.address, "--from", site.location, *option)
    cluster.start(owner, "--archive", site.location, "--archive-interval", "20ms")
    assert cluster.query("SELECT a FROM t") == [["newer"]]
    site.write(owner, "later")
    site.expect(owner, "later")


def test_a_restore_skips_a_cluster_that_began_empty_and_made_tables(site, cluster, owner):
    owner.stop()
    empty = site.found()
    site.write(empty, "new")
    site.problem(empty, "began empty")
    until("its timeline", lambda: cluster.program.run("history", site.location).stdout.count("timeline ") == 2)
    empty.stop()
    history = cluster.program.run("history", site.location)
    assert history.stdout.startswith("owner: ") and history.stdout.splitlines()[-1].startswith("  to ")
    restored = site.found("--restore-if-empty")
    site.expect(restored, "real")
    restored.wait_for("the restore skips the later cluster")


@pytest.mark.parametrize("remedy", ["mount", "confirm"])
def test_a_start_without_the_volume_is_degraded(site, cluster, archive, owner, remedy):
    owner.stop()
    (cluster.folder / "bare").mkdir()
    Path(site.location).unlink()
    Path(site.location).symlink_to("bare")
    site.write(cluster.start(owner), "later")
    line = site.problem(owner, "dqlite-node confirm")
    if remedy == "mount":
        archive.store.start()
    else:
        site.paste(line)
    site.expect(owner, "later")


def test_a_second_archive_does_not_stop_unseen(site, cluster, owner):
    archiver = cluster.launch("archive", "--to", "other site")
    until("both archives", lambda: len(cluster.status()["archives"]) == 2)
    archiver.kill()
    # A node that starts waits less long for a report.
    cluster.restart(owner)
    site.paste(site.problem(owner, "dqlite-node archive --forget"))
    site.expect(owner, "real")


def test_a_mistyped_location_is_refused_and_leaves_the_archive_as_it_was(site, cluster, archive, owner):
    owner.stop()
    archive.refused("nas:/backups", "--data", owner.directory, "--archive", "nas:/backups")
    cluster.start(owner)
    site.expect(owner, "real")


def test_a_new_location_replaces_the_old_one(site, cluster, archive, owner):
    site.location = archive.store.location = str(cluster.folder / "moved")
    cluster.restart(owner, "--archive", site.location)
    site.expect(owner, "real")
    until("only the new archive", lambda: [it["location"] for it in cluster.status()["archives"]] == [site.location])


def test_a_new_key_opens_the_archive_of_an_idle_cluster(site, cluster):
    # The public key in the documentation of age.
    node = site.found("--archive-recipient", "age1ql3z7hjy54pw3hyww5ayyfg7zqgvc7w3j2elw8zmrj2kg5sfn9aqmcac8p")
    site.write(node, "real")
    cluster.restart(node, "--archive-recipient", re.search(r"age1\w+", KEY_FILE.read_text())[0])
    site.expect(node, "real", "--identity", KEY_FILE)


def test_a_problem_names_the_node_that_has_it(site, cluster, owner):
    [other] = cluster.grow(1, "--archive", str(cluster.folder / "no-directory/archive"))
    line = site.problem(owner, f"node {other.address}")
    assert owner.address not in line


def test_a_corrupt_object_is_healed(site, cluster, archive, owner):
    site.write(owner, "later")
    owner.stop()
    base = Path(next(it for it in archive.store.objects() if "/log/" in it))
    content = bytearray(base.read_bytes())
    content[-9] ^= 1
    base.write_bytes(content)
    archive.refused(base.name, "export", "--from", site.location, "app", "out.db")
    site.expect(cluster.start(owner), "later")


def test_verify_warns_of_damage_that_the_newest_state_does_not_need(site, cluster, archive, owner):
    owner.stop()
    record = Path(max(it for it in archive.store.objects() if "/log/" in it))
    record.write_bytes(b"")
    site.expect(cluster.start(owner), "real")
    status, output = site.ask(owner, "verify", "--from", site.location)
    assert status == 0 and re.search(f"warning: .*/{record.name}: ", output), output
