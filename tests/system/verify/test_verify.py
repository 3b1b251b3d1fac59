"""`dqlite-node verify` on embedded nodes: it finds each kind of damage, and raises no false alarm."""

import json
import random
import shutil
import struct
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from pathlib import Path

import pytest
from harness import Client, retry, until

# Random letters stand literally in a compressed file.
VALUE = bytes(random.Random(1).choices(b"bcdefghijklmnopqrstuvwxy", k=60))
FLIPPED = bytes([VALUE[0] ^ 1]) + VALUE[1:]
# Adding the polynomial leaves the log's checksum as it is.
SAME_CHECKSUM = bytes(a ^ b for a, b in zip(VALUE, bytes.fromhex("0104c11db7").ljust(len(VALUE), b"\0")))
KEPT = f"CREATE TABLE kept AS SELECT x'{VALUE.hex()}'"
# Replication compares the first 64 KiB of each entry. Behind them, only a verification finds a difference.
PADDING = "CREATE TABLE padding AS SELECT zeroblob(70000)"
SNAPSHOTS, PAGE_TABLES = "snapshot=16,16", {"LIBDQLITE_TEST_CACHE_PAGES": "16"}
CLIENT, REPORT, RESTRICT, VERIFY = 1, 64, 67, 75
# It leaves old bytes in free pages, shrinks the database, and lets it grow by pages that are never written.
CHURN = [
    "PRAGMA secure_delete = OFF",
    "INSERT INTO other VALUES(randomblob(200000))",
    "DELETE FROM other",
    "VACUUM",
    "BEGIN; INSERT INTO other VALUES(randomblob(100000)); DELETE FROM other; INSERT INTO other VALUES(1); COMMIT",
]


def overwrite(paths, new=FLIPPED):
    """Replaces the value in place. Returns the names of the files that had it."""
    changed = []
    for path in paths:
        with path.open("r+b") as file:
            content, at = file.read(), -1
            while (at := content.find(VALUE, at + 1)) >= 0:
                file.seek(at)
                file.write(new)
                changed.append(path.name)
    assert changed, "a file with the value"
    return sorted(set(changed))


@pytest.fixture
def add(cluster, c_host):
    """Adds a voter. The first stores the value in `app`. The options `at_first` and `variables_at_first` are for one start only."""

    def add(*options, host=c_host, is_padded=False, at_first=(), variables_at_first=None, **variables):
        variables["LIBDQLITE_METRICS"] = cluster.metrics_address(len(list(cluster)) + 1)
        node = cluster.start(cluster.new("latency=100", *options, host=host, environment=variables), *at_first, environment=variables_at_first)
        cluster.assign(node, "voter")
        if node.id == 1:
            sql(cluster, "CREATE TABLE other(a); " + (f"BEGIN; {PADDING}; {KEPT}; COMMIT" if is_padded else KEPT))

    return add


def segments(node):
    return [*node.directory.glob("0*-0*"), *node.directory.glob("open-*")]


def snapshots(cluster):
    return sorted(cluster[1].directory.glob("snapshot-*[0-9]"))


def sql(cluster, *statements, database="app"):
    def work(leader):
        with closing(leader.open(database)) as db:
            for statement in statements:
                (db.query if "secure_delete" in statement else db.execute)(statement)

    cluster.on_leader(work)


def write_snapshots(cluster):
    """The only node writes two snapshots, and restarts without the options of its first start."""
    until("two snapshots", lambda: sql(cluster, "INSERT INTO other VALUES(randomblob(9000))") or len(snapshots(cluster)) >= 2)
    cluster.restart(1)


@contextmanager
def writes(cluster, *statements):
    ended = threading.Event()

    def write():
        while not ended.wait(0.005):
            sql(cluster, *statements or ["INSERT INTO other VALUES(1)"] * 10)

    with ThreadPoolExecutor(1) as pool:
        writer = pool.submit(write)
        try:
            yield
        finally:
            ended.set()
        writer.result()


def verify(cluster, code, *options, timeout=60):
    done = cluster.run("verify", "--json", "--timeout", str(timeout), *options)
    assert done.returncode == code, done.stdout + done.stderr
    return json.loads(done.stdout)


def findings(cluster, *options):
    """The check, the node's number and the database of each."""
    numbers = {node.address: node.id for node in cluster}
    return [(it["check"], numbers.get(it["node"]), it["database"]) for it in verify(cluster, 1, *options)["findings"]]


def kept(cluster):
    """What `status` names as having failed."""
    status = cluster.status()
    found = [problem.split(" failed verification")[0] for problem in status["problems"] if " failed verification" in problem]
    assert not found or status["code"] != 0, "healthy with a finding"
    return found


def metric(cluster, number, name):
    return until(name, lambda: name in (metrics := cluster.metrics(number)) and metrics)[name]


def test_a_replica_that_differs_is_named_until_a_comparison_clears_it(cluster, add):
    for _ in range(4):
        add(is_padded=True)
    cluster.assign(4, "stand-by")
    verify(cluster, 2, "--from", cluster.folder / "missing")
    assert metric(cluster, 1, "dqlite_verify_timestamp_seconds") == 0, "the date of an incomplete run"
    with writes(cluster):
        assert len(verify(cluster, 0)["checked"]["replicas"]) == 4, "compared nodes"
    cluster[4].stop()
    assert [it["node"] for it in verify(cluster, 2)["unchecked"]] == [cluster[4].address], "unchecked nodes"
    overwrite(segments(cluster[4]), SAME_CHECKSUM)
    cluster.start(4)
    with writes(cluster):
        assert findings(cluster) == [("replicas", 4, "app")]
    line = cluster.run("verify").stdout.splitlines()[0]
    assert line.startswith(f"{cluster[4].address}: database 'app': differs") and "dqlite-node remove" in line, line

    cluster[4].kill()
    for path in segments(cluster[4]):
        path.write_bytes(path.read_bytes().replace(SAME_CHECKSUM, VALUE))
    cluster.start(4)
    assert kept(cluster) == [cluster[4].address], "status after a restart"
    assert metric(cluster, 4, 'dqlite_verify_findings{check="replicas"}') == 1
    assert metric(cluster, 4, "dqlite_verify_timestamp_seconds") > 0
    with closing(Client(cluster[4].address)) as limited:
        limited.call_raw(CLIENT, b"extends?")
        assert b"'app'" in limited.call_raw(REPORT, bytes(8))[1], "the name in a full report"
        limited.call_raw(RESTRICT, struct.pack("<QQ8s", 0, 1, b"own"))
        assert b"'app'" not in limited.call_raw(REPORT, bytes(8))[1], "the name in a limited report"
        kind, body = limited.call_raw(VERIFY, struct.pack("<QQQ", 3, 1, 0))
        assert (kind, body[0]) == (0, 23), "the answer to a limited client"

    cluster.assign(4, "spare")
    verify(cluster, 0)
    assert kept(cluster) == [cluster[4].address], "status while the node is not compared"
    cluster.assign(4, "stand-by")
    verify(cluster, 0)
    assert kept(cluster) == [], "status at the end"


@pytest.mark.parametrize(("option", "variables"), [("compress=1", {}), ("compress=0", {}), ("compress=1", PAGE_TABLES)], ids=["compressed", "plain", "table"])
def test_damaged_snapshots_are_replaced(cluster, add, option, variables):
    def flip(path):
        content = bytearray(path.read_bytes())
        content[len(content) // 2] ^= 1
        path.write_bytes(content)

    add(option, at_first=[SNAPSHOTS], **variables)
    write_snapshots(cluster)
    for damage in (flip, lambda path: flip(path.with_suffix(".meta")), Path.unlink):
        damaged = snapshots(cluster)
        for path in damaged:
            damage(path)
        found = verify(cluster, 1)["findings"]
        assert ["has replaced it" in it["action"] for it in found] == [True] * (1 if damage is Path.unlink else len(damaged)), found
        assert (set(damaged) & set(snapshots(cluster)), bool(kept(cluster))) == (set(), True), "old snapshots, and a finding in status"
        verify(cluster, 0)
    cluster.restart(1)
    rows = cluster.query("SELECT * FROM kept")
    assert (rows, kept(cluster)) == ([[VALUE]], []), "after a restart"


def test_damaged_and_missing_segments_are_found(cluster, add):
    add()
    cluster.restart(1)
    sql(cluster, "INSERT INTO kept SELECT * FROM kept")
    paths = [path for path in segments(cluster[1]) if VALUE in path.read_bytes()]
    assert [path.name[0] for path in paths] == ["0", "o"], "a closed and an open segment"
    for path in paths:
        content = path.read_bytes()
        overwrite([path])
        assert [path.name in it["problem"] for it in verify(cluster, 1)["findings"]] == [True], f"findings about {path.name}"
        path.write_bytes(content)
        away = path.rename(cluster.folder / "away")
        assert ["are missing" in it["problem"] for it in verify(cluster, 1)["findings"]] == [True], f"findings without {path.name}"
        away.rename(path)
        verify(cluster, 0)


def test_a_hole_in_the_log_before_the_snapshots_is_found(cluster, add):
    add("snapshot=16,8192")
    for _ in range(2):
        cluster.restart(1)
        sql(cluster, "INSERT INTO other VALUES(1)")
    middle = max(cluster[1].directory.glob("0*-0*"))
    first, last = map(int, middle.name.split("-"))
    write_snapshots(cluster)
    verify(cluster, 0)
    middle.unlink()
    assert [it["problem"] for it in verify(cluster, 1)["findings"]] == [f"log entries {first} to {last} are missing"]


def test_a_damaged_page_is_found_behind_the_cache_and_repaired(cluster, add):
    add(at_first=[SNAPSHOTS], **PAGE_TABLES)
    write_snapshots(cluster)
    verify(cluster, 0)
    cluster[1].open("app").query("SELECT * FROM kept")
    overwrite([cluster[1].directory / "pages"])
    assert findings(cluster) == [("storage", 1, "app")]
    verify(cluster, 0)

    # Without an intact copy no snapshot is replaced.
    cluster.restart(1)
    overwrite([cluster[1].directory / "pages", *segments(cluster[1])])
    before = snapshots(cluster)
    assert (findings(cluster)[0], snapshots(cluster)) == (("storage", 1, "app"), before), "the first finding, and the snapshots"
    refused = cluster.run("sql", "app", "INSERT INTO other VALUES(1)")
    assert "damaged on this node" in refused.stderr, refused.stderr
    cluster[1].open("app").query("SELECT count(*) FROM other")


def test_an_archive_that_differs_or_is_damaged_is_found(cluster, add):
    add()
    store = cluster.folder / "store"
    with cluster.launch("archive", "--to", store, "--interval", "100ms"):
        retry("a first copy", lambda: cluster.program.attempt("history", store))
        with writes(cluster, *CHURN):
            assert verify(cluster, 0, "--from", store)["checked"]["archive"], "the archive is compared"
        verify(cluster, 0, "--from", store)
    verify(cluster, 2, "--from", cluster.folder / "nothing")

    damaged = shutil.copytree(store, cluster.folder / "damaged")
    for path in damaged.glob("*/log/*/*"):
        content = path.read_bytes()
        path.write_bytes(content[:-1] + bytes([content[-1] ^ 1]))
    assert set(findings(cluster, "--from", damaged)) == {("archive", None, None)}
    verify(cluster, 0, "--from", store)
    assert kept(cluster) == [], "status after a sound archive"

    cluster[1].stop()
    overwrite(segments(cluster[1]), SAME_CHECKSUM)
    cluster.start(1)
    assert findings(cluster, "--from", store) == [("archive", None, "app")]
    sql(cluster, "INSERT INTO other VALUES(2)")
    assert "ends at entry" in verify(cluster, 2, "--from", store, timeout=3)["unchecked"][0]["reason"], "an archive that lags"
    verify(cluster, 0)
    assert kept(cluster) == ["the archive"], "status after runs that did not compare it"
    verify(cluster, 0, "--clear-archive-findings")
    assert kept(cluster) == [], "status at the end"


@pytest.mark.full
def test_budgets_snapshots_and_empty_databases_raise_no_alarm(cluster, add, size):
    add(SNAPSHOTS, variables_at_first=PAGE_TABLES)
    sql(cluster, "CREATE TABLE t(a)", "BEGIN IMMEDIATE; PRAGMA delete_database; COMMIT", database="deleted")
    add(SNAPSHOTS, LIBDQLITE_MEMORY_MIB="16")
    add(SNAPSHOTS, "compress=0")
    sql(cluster, "CREATE TABLE t AS SELECT randomblob(3000000)", database="large")
    cluster.on_leader(lambda leader: leader.open("only-opened"))
    with writes(cluster, *CHURN), ThreadPoolExecutor(2) as pool:
        for result in pool.map(lambda _: verify(cluster, 0), range(size("verifications", 6))):
            assert (result["databases"], result["unchecked"]) == (2, []), "databases, and what was left out"
    # The page tables of the first node outlive its budget.
    for variables in ({}, {"LIBDQLITE_MEMORY_MIB": "0"}):
        cluster[1].kill()
        cluster.start(1, environment=variables)
        verify(cluster, 0)


@pytest.mark.lasts(20)
@pytest.mark.parametrize("release", [pytest.param("sid", marks=pytest.mark.full), *(pytest.param(it, marks=pytest.mark.soak) for it in ("bookworm", "trixie"))])
def test_a_migration_raises_no_alarm_and_names_the_other_nodes(cluster, add, c_host, libraries, release):
    other = libraries(release)
    # The first node replays its log, and the others load what the other library has made of it.
    for options in ([], [SNAPSHOTS], ["snapshot=21,21"]):
        add(*options, host=other)
    cluster.on_leader(lambda leader: leader.open("only-opened"))
    sql(cluster, "PRAGMA auto_vacuum = FULL", "CREATE TABLE t AS SELECT randomblob(300000)", "DELETE FROM t", database="shrunk")
    churn = [statement for statement in CHURN if statement != "VACUUM"]
    sql(cluster, *churn * 12)
    assert len(verify(cluster, 2)["unchecked"]) == 3, "unchecked nodes"
    for number in (3, 2, 1):
        cluster[number].kill()
        cluster.start(number, host=c_host)
        with writes(cluster, *churn):
            result = verify(cluster, 0)
        named = {it["node"] for it in result["unchecked"] if "cannot verify" in it["reason"]}
        assert named == {cluster[it].address for it in range(1, number)}, "nodes of the other library"
        assert len(result["checked"]["replicas"]) == {3: 0, 2: 2, 1: 3}[number], "compared nodes"


@pytest.mark.soak
@pytest.mark.lasts(20)
@pytest.mark.parametrize("variables", [{}, PAGE_TABLES], ids=["memory", "table"])
def test_a_database_that_an_old_c_library_has_shrunk_stays_sound(cluster, add, c_host, libraries, variables):
    add(SNAPSHOTS, host=libraries("bookworm"), **variables)
    sql(cluster, "INSERT INTO other VALUES(randomblob(200000))", "DELETE FROM other", "VACUUM", "INSERT INTO other VALUES(1)")
    until("two snapshots", lambda: sql(cluster, "UPDATE other SET a = a + 1") or len(snapshots(cluster)) >= 2)
    cluster[1].kill()
    cluster.start(1, host=c_host)
    sql(cluster, "UPDATE other SET a = 0")
    assert (cluster.query("PRAGMA page_count"), cluster.query("PRAGMA integrity_check")) == ([[3]], [["ok"]])
