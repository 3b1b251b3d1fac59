"""Deployments that lose all their disks, with a directory and with a real S3 server, and options as people type them."""

import re
import shutil
import time
from pathlib import Path

import pytest
from harness import ROOT, free_address, retry, until

KEY_FILE = ROOT / "crates/dqlite-archive/recorded/key"
RESTORE = "--restore-if-empty"
BEGAN_EMPTY = "began empty"


class Site:
    """Nodes that an orchestrator starts with the same options."""

    def __init__(self, cluster, store):
        self._cluster, self.folder, self.program, self.store = cluster, cluster.folder, cluster.program, store
        self.addresses, self.nodes = [free_address()], {}

    def start(self, *options, only=None):
        """Returns the node that would found the cluster."""
        peers = [] if "--new-cluster" in options else ["--peers", ",".join(self.addresses)]
        options = *peers, "--archive", self.store.location, "--archive-interval", "100ms", *options
        for address in only or self.addresses:
            self.nodes[address] = self._cluster.serve(self.disk(address), address, *options, wait=False)
        return self.nodes[min(self.addresses)]

    def disk(self, address):
        return self.folder / address.replace(".", "-").replace(":", "-")

    def lose_disks(self, only=None):
        for address in only or self.addresses:
            self.nodes[address].kill()
            shutil.rmtree(self.disk(address), ignore_errors=True)

    def lose_claims(self):
        """Leaves what release 5 would have written."""
        shutil.rmtree(Path(self.store.location) / "claims")

    def output(self, *words):
        time.sleep(0.1)
        done = self.program.run(*words)
        return done.stdout + done.stderr

    def sql(self, text):
        return retry(text, lambda: self.program.attempt("sql", "--servers", ",".join(self.addresses), "app", text))

    def commit(self, word, *options):
        """Returns once the archive has the row."""
        self.sql(f"CREATE TABLE IF NOT EXISTS t(a PRIMARY KEY); REPLACE INTO t VALUES('row-{word}')")
        export = "export", "--from", self.store.location, "--at", "now", *options, "app", "out.db"
        until(word, lambda: "bytes as of" in self.output(*export) and f"row-{word}".encode() in (self.folder / "out.db").read_bytes())

    def expect(self, *words):
        found = re.findall(r"row-(\w+)", self.sql("SELECT a FROM t ORDER BY rowid"))
        assert found == list(words), f"{words} expected, found {found}"
        self.program.wait_until_healthy(self.addresses)

    def expect_no_cluster(self, reason):
        self.nodes[min(self.addresses)].wait_for(reason, 2)
        assert all("serves at" not in node.output() for node in self.nodes.values()), f"a node serves despite: {reason}"

    def expect_unconfirmed(self):
        """Returns the cluster's timeline."""
        pattern = BEGAN_EMPTY + r".* confirm --timeline (\w+)"
        found = until("the problem", lambda: re.search(pattern, self.output("status", "--servers", self.addresses[0])) or False)
        assert self.program.status(self.addresses)["code"] == 1, "the cluster is not degraded"
        return found[1]

    def timelines(self):
        return re.findall(r"^timeline (\w+)", self.output("history", self.store.location), re.MULTILINE)


@pytest.fixture
def site(store, cluster):
    # The server needs no library.
    del cluster.program.environment["LD_LIBRARY_PATH"]
    return Site(cluster, store)


def lose_three_peers(site, start_again):
    site.addresses += [free_address(), free_address()]
    site.start(RESTORE)
    # More than one object holds.
    site.sql("CREATE TABLE IF NOT EXISTS large AS SELECT randomblob(5000000) AS a")
    site.commit("first")
    sample = "SELECT hex(substr(a, 2500000, 16)), hex(substr(a, -16)) FROM large"
    before = site.sql(sample)
    site.lose_disks()
    start_again()
    site.expect("first")
    assert site.sql(sample) == before, "the large row differs"
    site.commit("second")

    founder = [min(site.addresses)]
    site.lose_disks(founder)
    node = site.start(RESTORE, only=founder)
    node.wait_for("serves at")
    assert "restoring the cluster" not in node.output(), "a node has restored beside its running cluster"
    assert len(site.timelines()) == 2, "not one timeline for each cluster"
    site.program.require("history", "--verify", site.store.location)


@pytest.mark.full
def test_peers_come_back_alone_once_the_store_does(site):
    def start_during_an_outage():
        site.store.kill()
        site.start(RESTORE)
        site.expect_no_cluster("will try again")
        site.store.start()

    lose_three_peers(site, start_during_an_outage)


@pytest.mark.full
@pytest.mark.parametrize("store", ["s3"], indirect=True)
def test_peers_come_back_from_s3(site):
    def start_first_with_a_wrong_key():
        site.program.environment["AWS_SECRET_ACCESS_KEY"] = "wrong"
        site.start(RESTORE)
        site.expect_no_cluster("check AWS_SECRET_ACCESS_KEY")
        site.program.environment.update(site.store.variables)
        for node in site.nodes.values():
            node.kill()
        site.start(RESTORE)

    prefix = site.store.location.removeprefix("s3://")
    site.store.put_empty(f"{prefix}/-")
    lose_three_peers(site, start_first_with_a_wrong_key)
    for number in range(1000):
        site.store.put_empty(f"{prefix}/-{number}")
    assert len(site.timelines()) == 2, "the second page of a listing is missing"


def test_an_empty_cluster_is_degraded_until_it_is_confirmed(site):
    site.start()
    site.commit("old")
    site.lose_disks()
    node = site.start()
    site.commit("new", "--timeline", site.expect_unconfirmed())
    node.wait_for(BEGAN_EMPTY)
    node.kill()
    site.start()
    site.expect_unconfirmed()
    assert "has 2 clusters" in site.output("export", "--from", site.store.location, "app", "out.db"), "export does not warn"
    assert b"row-old" in (site.folder / "out.db").read_bytes(), "export takes the empty cluster"
    site.program.require("confirm", site.store.location)
    site.expect("new")
    disk = site.disk(site.addresses[0])
    options = (disk / "dqlite-node.toml").read_text()
    site.lose_disks()
    # What a kill leaves early in a first start.
    disk.mkdir()
    (disk / "dqlite-node.toml").write_text(options)
    (disk / "server-info").touch()
    site.start(RESTORE)
    site.expect("new")


def test_without_claims_an_unconfirmed_cluster_is_passed_over_only_without_tables(site):
    site.start()
    site.commit("old")
    site.lose_disks()
    site.start()
    site.sql("SELECT * FROM sqlite_master")
    until("its timeline", lambda: len(site.timelines()) == 2)
    site.lose_disks()
    site.lose_claims()
    site.start(RESTORE, "--new-cluster")
    site.expect("old")
    site.lose_disks()
    site.start()
    site.commit("new", "--timeline", site.expect_unconfirmed())
    site.lose_disks()
    site.lose_claims()
    site.start(RESTORE)
    site.expect_no_cluster("has tables of its own")
    assert "several unconfirmed" in site.output("confirm", site.store.location), "one of two was confirmed"
    site.program.require("confirm", "--timeline", site.timelines()[-1], site.store.location)
    site.expect("new")


def test_a_rehearsal_is_not_taken_for_the_cluster(site):
    site.start()
    site.commit("real")
    [real], address = site.timelines(), free_address()
    site.program.require("restore", "--new", "copy", "--address", address, "--from", site.store.location)
    with site.program.serve(site.folder / "copy", address, "--archive", site.store.location):
        until("its first change", lambda: site.program.run("sql", "--servers", address, "app", "DELETE FROM t").returncode == 0)
        until("its timeline", lambda: len(site.timelines()) == 2)
        site.commit("later", "--timeline", real)
    site.lose_disks()
    site.start(RESTORE)
    site.expect_no_cluster("at the same time")


def test_an_archive_that_cannot_be_read_gives_no_cluster(site):
    options = RESTORE, "--archive-recipient", re.search(r"age1\w+", KEY_FILE.read_text())[0]
    site.start(*options).wait_for("without --restore-identity")
    site.commit("secret", "--identity", KEY_FILE)
    site.lose_disks()
    site.start(*options)
    site.expect_no_cluster("it is encrypted")
    site.lose_disks()

    # What a kill leaves while a restore moves its files.
    disk = site.disk(site.addresses[0])
    (disk / ".restore").mkdir(parents=True)
    for name in ".restore/.moving", ".restore/info.yaml", "metadata1":
        (disk / name).write_text("metadata1")
    newest = Path(max(name for name in site.store.objects() if "/log/" in name))
    whole = newest.read_bytes()
    newest.write_bytes(whole[:50])
    Path(site.store.location).unlink()
    site.start(*options, "--restore-identity", str(KEY_FILE))
    site.expect_no_cluster("or create it")
    site.store.start()
    site.expect_no_cluster(f"/{newest.parent.name}/{newest.name}")
    newest.write_bytes(whole)
    site.expect("secret")


def test_mistyped_options_make_no_folder_and_an_existing_one_stays_in_use(site):
    node, before = ("--data", "new", "--address", site.addresses[0]), sorted(site.folder.iterdir())
    for expected, *options in [
        ("a remote place", "--new-cluster", "--archive", "nas:/backups"),
        ("needs a shell", "--new-cluster", "--archive", "~/backups"),
        ("expected --archive LOCATION", "--new-cluster", RESTORE),
        ("may still run", "--archive", "x", RESTORE),
        ("found a secret key", "--new-cluster", "--restore-identity", KEY_FILE.read_text()),
    ]:
        refusal = site.output(*node, *options)
        assert expected in refusal and sorted(site.folder.iterdir()) == before, refusal
    site.store.location = "nas:/backups"
    (site.folder / site.store.location).mkdir(parents=True)
    site.start().wait_for("is a local directory")
    site.commit("kept")
