"""A node with proven damage hands over, passes nothing on, and repairs itself. A difference is left to the operator."""

import json
import os
import random
import sqlite3
from contextlib import closing, suppress
from pathlib import Path

import pytest
from harness import Failure, Missing, until

# Random letters stand literally in a compressed file.
RIGHT = bytes(random.Random(1).choices(b"bcdefghijklmnopqrstuvwxy", k=60))
WRONG = bytes([RIGHT[0] ^ 1]) + RIGHT[1:]
# Adding the polynomial leaves the log's checksum as it is.
SAME_CHECKSUM = bytes(a ^ b for a, b in zip(RIGHT, bytes.fromhex("0104c11db7").ljust(len(RIGHT), b"\0")))
# Replication compares the first 64 KiB of each entry. Behind them, only a verification finds a difference.
PADDING = "CREATE TABLE IF NOT EXISTS padding AS SELECT zeroblob(70000)"
ROW, WRITE = "SELECT a FROM t WHERE rowid = 1", "INSERT INTO t VALUES('on the same page')"
REFUSED, REPAIRED = "damaged on this node", "'app' is intact again"
FOLLOWER_READS = 1
SNAPSHOTS, PAGE_TABLES = "snapshot=16,16", {"LIBDQLITE_TEST_CACHE_PAGES": "16"}
# Snapshots are written, but no entry is deleted, so no follower gets one.
WHOLE_LOG = "snapshot=16,8192"


def replace(file, start, size, old, new):
    content, at = os.pread(file.fileno(), size, start), -1
    while (at := content.find(old, at + 1)) >= 0:
        os.pwrite(file.fileno(), new, start + at)


def damage_memory(node):
    try:
        with open(f"/proc/{node.pid}/mem", "r+b", 0) as memory:
            for span, mode, *_ in map(str.split, Path(f"/proc/{node.pid}/maps").read_text().splitlines()):
                low, high = (int(it, 16) for it in span.split("-"))
                if mode == "rw-p" and high - low < 1 << 30:
                    with suppress(OSError):
                        replace(memory, low, high - low, RIGHT, WRONG)
    except (PermissionError, FileNotFoundError):
        raise Missing("no access to the memory of a child process") from None


def change_files(node, old=RIGHT, new=WRONG):
    for path in filter(Path.is_file, node.directory.iterdir()):
        with suppress(FileNotFoundError), path.open("r+b", 0) as file:
            replace(file, 0, path.stat().st_size, old, new)


def snapshots(node):
    return set(node.directory.glob("snapshot-*[0-9]"))


def verify(cluster):
    return json.loads(cluster.run("verify", "--json", "--timeout", "60").stdout)


def is_repaired(cluster):
    [finding] = [it for it in verify(cluster)["findings"] if it["database"] == "app"]
    return "has repaired it" in finding["action"]


def write_until(cluster, what, condition):
    until(what, lambda: cluster.execute("INSERT INTO t VALUES(randomblob(9000))", database="other") or condition())


def row_at(cluster, node):
    return cluster.on_node(lambda it: it.open("app").query(ROW), node)


@pytest.fixture
def grow(cluster, c_host):
    def start(count, *options, is_verified=True, is_padded=False, **variables):
        nodes = cluster.grow(count, "latency=50", *options, host=c_host, environment={"LIBDQLITE_TRACE": "3", **variables})
        cluster.execute("CREATE TABLE IF NOT EXISTS t(a)", database="other")
        table = f"CREATE TABLE IF NOT EXISTS t AS SELECT x'{RIGHT.hex()}' AS a"
        cluster.execute(f"BEGIN; {PADDING}; {table}; COMMIT" if is_padded else table)
        # This gives the pages their checksums.
        assert not is_verified or verify(cluster)["result"] == "verified"
        return nodes

    return start


@pytest.mark.parametrize("source", ["log", "peer"])
def test_a_leader_hands_over_and_repairs_its_page(cluster, grow, source):
    grow(3)
    leader = cluster.leader()
    damage_memory(leader)
    if source == "peer":
        change_files(leader)
    assert is_repaired(cluster)
    leader.wait_for("a database is damaged: this node hands leadership over")
    cluster.on_node(lambda it: it.open("app").execute(WRITE), leader)
    assert [row_at(cluster, node) for node in cluster] == [[[RIGHT]]] * 3


def test_neither_an_open_transaction_nor_the_cached_log_keeps_the_page(cluster, grow, c_host):
    [node] = grow(1)
    damage_memory(node)
    writer = node.open("app")
    writer.execute(f"BEGIN; {WRITE}")
    assert is_repaired(cluster)
    with pytest.raises(Failure):
        writer.execute("COMMIT")
    [new] = cluster.grow(1, "latency=50", host=c_host)
    assert row_at(cluster, new) == [[RIGHT]]


def test_a_snapshot_finds_the_damage_and_an_earlier_one_repairs_it(cluster, grow):
    [node] = grow(1, SNAPSHOTS)
    cluster.restart(node)
    segment = next(it for it in node.directory.glob("0*-0*") if RIGHT in it.read_bytes())
    cluster.restart(node)
    write_until(cluster, "a log without the page", lambda: not segment.exists())
    assert verify(cluster)["result"] == "verified"
    damage_memory(node)
    write_until(cluster, "the repair", lambda: REPAIRED in node.output())
    assert cluster.query(ROW) == [[RIGHT]]
    cluster.restart(node)
    assert cluster.query(ROW) == [[RIGHT]]


def test_a_page_table_is_repaired_from_a_peer_for_good(cluster, grow):
    node, _ = grow(2, SNAPSHOTS, **PAGE_TABLES)
    write_until(cluster, "two snapshots", lambda: len(snapshots(node)) >= 2)
    cluster.restart(node)
    log = {it: it.read_bytes() for it in node.directory.glob("0*-0*")}
    change_files(node)
    assert is_repaired(cluster)
    node.kill()
    for path in filter(Path.exists, log):
        path.write_bytes(log[path])
    cluster.start(node)
    assert (row_at(cluster, node), verify(cluster)["result"]) == ([[RIGHT]], "verified")


def test_a_sole_voter_refuses_only_that_database_until_it_finds_a_copy(cluster, grow, folder):
    [node] = grow(1)
    feed = cluster.launch("changes", "--state", folder / "running", "app")
    feed.wait_for('"position"')
    damage_memory(node)
    change_files(node)
    assert not is_repaired(cluster)
    for use in (lambda: cluster.execute(WRITE), lambda: cluster.query(ROW), lambda: node.call("dump", filename="app")):
        with pytest.raises(Failure, match=f"{REFUSED}.*code 266"):
            use()
    feed.wait_for(REFUSED)
    cluster.execute(WRITE, database="other")
    node.call("dump", filename="other")

    change_files(node, WRONG, RIGHT)
    node.wait_for(REPAIRED)
    cluster.execute(WRITE)
    assert cluster.query(ROW) == [[RIGHT]]
    feed.wait_for("on the same page")


def test_voters_that_are_all_damaged_still_elect_a_leader(cluster, grow):
    for node in grow(3):
        damage_memory(node)
        change_files(node)
    assert [it["database"] for it in verify(cluster)["findings"]].count("app") == 3
    cluster.execute(WRITE, database="other")
    cluster.leader().kill()
    cluster.execute(WRITE, database="other")
    with pytest.raises(Failure, match=f"{REFUSED}.*code 266"):
        cluster.execute(WRITE)


def exported(cluster, node):
    """Stops the node. Returns a file with its copy, and the row in that."""
    node.stop()
    file = cluster.folder / f"{node.id}.db"
    cluster.program.run("export", "--from", node.directory, "app", file)
    with closing(sqlite3.connect(file)) as db:
        return file, db.execute(ROW).fetchone()[0]


def succeed(cluster, *words):
    done = cluster.run(*words)
    assert done.returncode == 0, done.stdout + done.stderr


def damage_unnoticed(cluster, nodes):
    """Changes the page before it has a checksum, and waits until the snapshots have it."""
    for node in cluster:
        assert row_at(cluster, node) == [[RIGHT]]
    for node in nodes:
        damage_memory(node)
        seen, count = snapshots(node), len(snapshots(node))
        write_until(cluster, "new snapshots", lambda node=node, seen=seen, count=count: seen.update(snapshots(node)) or len(seen) >= count + 3)


@pytest.mark.full
@pytest.mark.parametrize("wrong", ["minority", "majority", pytest.param("majority-beside-last-release", marks=pytest.mark.soak)])
def test_a_vote_overwrites_nothing_and_the_operator_loads_the_right_copy(cluster, grow, request, wrong):
    single, *others = grow(3, WHOLE_LOG, is_verified=False)
    if wrong.endswith("release"):
        single.stop()
        cluster.start(single, host=request.getfixturevalue("last_library"))
    damaged, sound = ([single], others[0]) if wrong == "minority" else (others, single)
    damage_unnoticed(cluster, damaged)
    # The second run would wait for a repair.
    for _ in range(2):
        [finding] = verify(cluster)["findings"]
        assert finding["node"] == single.address
        assert "check passes on" in finding["problem"] and "fails on" not in finding["problem"]
    assert cluster.status()["code"] != 0
    file, row = exported(cluster, sound)
    assert row == RIGHT
    cluster.start(sound)
    succeed(cluster, "load", "--replace", "app", file)
    assert verify(cluster)["result"] == "verified"
    cluster.wait_until_healthy()
    assert [row_at(cluster, node) for node in cluster] == [[[RIGHT]]] * 3


def test_a_majority_that_fails_the_structural_check_quarantines_no_node(cluster, grow):
    sound, *damaged = grow(3, WHOLE_LOG, is_verified=False)
    cluster.execute("CREATE INDEX IF NOT EXISTS i ON t(hex(a))")
    damage_unnoticed(cluster, damaged)
    findings = verify(cluster)["findings"]
    result = f"passes on {sound.address} and fails on {', '.join(sorted(it.address for it in damaged))} (row 1 missing from index i)"
    assert [result in it["problem"] and "load --replace" in it["action"] for it in findings] == [True] * 3, findings
    assert row_at(cluster, sound) == [[RIGHT]]
    succeed(cluster, "load", "--replace", "app", exported(cluster, sound)[0])
    cluster.start(sound)
    assert (verify(cluster)["result"], row_at(cluster, damaged[0])) == ("verified", [[RIGHT]])


def evict(cluster, node):
    """Leaves the pages of the database in the page file, and none in the cache."""
    old = snapshots(node)
    write_until(cluster, "two snapshots", lambda: len(snapshots(node) - old) >= 2)
    cluster.restart(node)
    cluster.query("SELECT 1 FROM t", database="other")


@pytest.mark.parametrize("reader", ["statement", "dump"])
def test_a_failed_read_degrades_the_node_until_it_has_repaired_the_page(cluster, grow, reader):
    [node] = grow(1, WHOLE_LOG, **PAGE_TABLES)
    evict(cluster, node)
    log = {it: it.read_bytes() for it in node.directory.glob("0*-0*")}
    change_files(node)
    with pytest.raises(Failure):
        cluster.query(ROW) if reader == "statement" else node.call("dump", filename="app")
    node.wait_for("'app' is quarantined")
    status = cluster.status()
    assert status["code"] != 0 and "'app'" in str(status["problems"])
    for path, content in log.items():
        path.write_bytes(content)
    node.wait_for(REPAIRED)
    cluster.execute(WRITE)
    assert cluster.query(ROW) == [[RIGHT]]
    cluster.wait_until_healthy()


def quarantine(cluster, grow, damage):
    """Quarantines the database on all nodes, beyond repair."""
    if damage == "outvoted":
        [node] = grow(1)
        # As release 6 leaves it after a recovery.
        (node.directory / "outvoted").write_text(f"{verify(cluster)['index']} 12345 97 112 112\n")
        cluster.restart(node)
    elif damage in ("page-file", "schema"):
        [node] = grow(1, SNAPSHOTS, **PAGE_TABLES)
        if damage == "schema":
            cluster.execute(f"CREATE VIEW IF NOT EXISTS long AS SELECT '{' ' * 9000}{RIGHT.decode() * 2}'")
        evict(cluster, node)
        change_files(node)
    else:
        nodes = grow(3 if damage == "all-voters" else 1)
        for node in nodes:
            damage_memory(node)
            change_files(node)
    assert verify(cluster)["result"] != "verified"
    for sql in (ROW, f"BEGIN IMMEDIATE; PRAGMA delete_database; {WRITE}; COMMIT"):
        with pytest.raises(Failure, match="code 266"):
            cluster.execute(sql)


@pytest.mark.parametrize("damage", ["memory", "page-file", "schema", "outvoted", "all-voters"])
@pytest.mark.parametrize("remedy", ["load", "deletion"])
def test_a_quarantine_ends_with_a_load_or_a_deletion(cluster, grow, folder, damage, remedy):
    quarantine(cluster, grow, damage)
    create, file = "CREATE TABLE IF NOT EXISTS t AS SELECT 'new' AS a", folder / "new.db"
    if remedy == "load":
        with closing(sqlite3.connect(file)) as db:
            db.execute(create)
        assert cluster.run("load", "app", file).returncode == 1
        succeed(cluster, "load", "--replace", "app", file)
    else:
        # A handover may interrupt the transaction.
        until("the deletion", lambda: cluster.run("sql", "app", "BEGIN IMMEDIATE; PRAGMA delete_database; COMMIT").returncode == 0)
        cluster.execute(create)
    cluster.execute(WRITE)
    for node in cluster:
        assert row_at(cluster, node) == [["new"]]
        node.stop()
        change_files(node, WRONG, RIGHT)
        cluster.start(node)
    assert (cluster.query(ROW), verify(cluster)["result"]) == ([["new"]], "verified")


def test_a_connection_from_a_quarantine_never_reads_the_damage(cluster, grow):
    quarantine(cluster, grow, "memory")
    early = cluster[1].open("app")
    early.execute("BEGIN IMMEDIATE")
    change_files(cluster[1], WRONG, RIGHT)
    cluster[1].wait_for(REPAIRED)
    with pytest.raises(Failure, match="not leader"):
        early.query(ROW)
    cluster.execute(WRITE)
    assert cluster.query(ROW) == [[RIGHT]]


def test_verify_reports_a_node_that_replication_keeps_out(cluster, grow):
    node, *_ = grow(3)
    node.stop()
    change_files(node, new=SAME_CHECKSUM)
    cluster.start(node)
    until("the conflict", lambda: "history" in cluster.run("status").stdout)
    done = cluster.run("verify", "--json")
    result = json.loads(done.stdout)
    [finding] = result["findings"]
    assert (done.returncode, finding["check"], finding["node"]) == (1, "replicas", node.address)
    assert "history" in finding["problem"]
    assert node.address not in result["checked"]["replicas"]


def test_a_node_whose_log_is_wrong_stays_quarantined_across_restarts(cluster, grow):
    node, *others = grow(3, is_padded=True)
    node.stop()
    change_files(node, new=SAME_CHECKSUM)
    cluster.start(node)
    assert row_at(cluster, node) == [[SAME_CHECKSUM]]
    assert verify(cluster)["result"] == "failed"
    cluster.leader(*others)
    cluster.restart(node)
    for use in (lambda: node.call("dump", filename="app"), lambda: node.call("open", filename="app", flags=FOLLOWER_READS)):
        until("a refusal", lambda use=use: REFUSED in str(pytest.raises(Failure, use).value))

    leader = cluster.leader(*others)
    leader.kill()
    cluster.on_leader(lambda it: it.open("app").execute(WRITE), others)
    cluster.start(leader)
    # The write has replaced the page.
    assert (verify(cluster)["result"], row_at(cluster, node)) == ("verified", [[RIGHT]])


def test_offline_commands_name_an_outvoted_database_and_a_recovery_does_not_clear_it(cluster, grow, folder):
    node, *_ = grow(3, is_padded=True)
    node.stop()
    change_files(node, new=SAME_CHECKSUM)
    cluster.start(node)
    assert (row_at(cluster, node), verify(cluster)["result"]) == ([[SAME_CHECKSUM]], "failed")
    node.stop()
    cluster.kill(*cluster)
    export, recover = ["export", "app", folder / "app.db", "--from"], ["recover", "--id", "1"]
    for command, status in ((["check"], 1), (export, 1), (recover, 1), ([*recover, "--allow-loss"], 0)):
        done = cluster.program.run(*command, node.directory)
        assert done.returncode == status and "'app' differs from the majority's" in done.stdout + done.stderr

    cluster.start(node)
    done = cluster.program.run("verify", "--servers", node.address)
    assert done.returncode != 0 and "deleting the file 'outvoted'" in done.stdout
    with pytest.raises(Failure, match=REFUSED):
        cluster.query(ROW)
    (node.directory / "outvoted").unlink()
    cluster.restart(node)
    assert cluster.query(ROW) == [[SAME_CHECKSUM]]
