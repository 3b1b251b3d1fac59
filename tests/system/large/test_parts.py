"""Transactions in parts. Parts of one page make a transaction of a few MiB last long enough to be interrupted."""

import json
import sqlite3
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, suppress

import pytest
from harness import Failure, until

ROWS = 600
TINY = {"LIBDQLITE_TEST_PART_PAGES": "1"}
BUDGET = {**TINY, "LIBDQLITE_MEMORY_MIB": "16"}
FILL = "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n LIMIT {}) INSERT INTO t SELECT i, 0, randomblob(3000) FROM n"
MIGRATION = "BEGIN; CREATE TABLE new(id INTEGER PRIMARY KEY, state, body); INSERT INTO new SELECT id, state + 1, body FROM t; " \
    "DROP TABLE t; ALTER TABLE new RENAME TO t; COMMIT"  # fmt: skip
STATES = "SELECT count(*), min(state), max(state) FROM t"


def fill(cluster, rows=ROWS):
    cluster.execute("CREATE TABLE IF NOT EXISTS t(id INTEGER PRIMARY KEY, state, body)")
    cluster.execute(FILL.format(rows))


def with_metrics(cluster, count, *options, environment):
    for number in range(1, count + 1):
        cluster.join(cluster.new("--metrics", cluster.metrics_address(number), *options, environment=environment))
    cluster.wait_until_healthy()


def applied(cluster, node):
    return cluster.metrics(node)["dqlite_applied_index"]


def kill_during_a_migration(cluster, parts):
    """Kills the leader once it has applied so many parts, and returns it."""
    leader = cluster.leader()
    before = applied(cluster, leader)

    def migrate():
        with suppress(Failure), closing(leader.open("app")) as client:
            client.execute(MIGRATION)

    with ThreadPoolExecutor() as pool:
        pool.submit(migrate)
        until(f"{parts} parts", lambda: applied(cluster, leader) >= before + parts)
        leader.kill()
    return leader


def states_in(path):
    with closing(sqlite3.connect(path)) as connection:
        assert connection.execute("PRAGMA integrity_check").fetchall() == [("ok",)]
        return list(connection.execute(STATES).fetchone())


@pytest.mark.full
@pytest.mark.check
@pytest.mark.parametrize("environment", [TINY, BUDGET], ids=["in_memory", "budget"])
def test_a_migration_is_whole_or_absent_when_its_leader_is_killed(cluster, server, folder, chance, environment):
    archive = folder / "archive"
    with_metrics(cluster, 3, "--archive", str(archive), environment=environment)
    fill(cluster)
    for parts in (chance.randrange(5, 50), ROWS):
        cluster.start(kill_during_a_migration(cluster, parts))
        [[count, lowest, highest]] = cluster.query(STATES)
        assert (count, lowest) == (ROWS, highest)
        cluster.wait_until_healthy()
    cluster.execute(MIGRATION)
    expected = [ROWS, lowest + 1, lowest + 1]
    assert cluster.query(STATES) == [expected]
    server.require("verify", "--servers", cluster.servers())

    def is_archived():
        copy = folder / "copy.db"
        copy.unlink(missing_ok=True)
        return server.run("export", "--from", archive, "app", copy).returncode == 0 and states_in(copy) == expected

    until("the migration in the archive", is_archived)


@pytest.mark.check
def test_the_tools_for_a_stopped_node_take_only_whole_transactions(cluster, server, folder):
    with_metrics(cluster, 1, environment=BUDGET)
    fill(cluster)
    cluster.execute(MIGRATION)
    node = kill_during_a_migration(cluster, 20)
    server.require("check", node.directory)
    server.require("export", "--from", node.directory, "app", folder / "copy.db")
    found = states_in(folder / "copy.db")
    assert found in ([ROWS, 1, 1], [ROWS, 2, 2])
    cluster.start(node)
    assert cluster.query(STATES) == [found]


@pytest.mark.check
def test_a_feed_gets_a_transaction_in_parts_as_one_commit_among_those_of_other_databases(cluster, folder):
    cluster.add(environment=BUDGET)
    cluster.execute("CREATE TABLE t(id INTEGER PRIMARY KEY, state, body)")
    cluster.execute("CREATE TABLE u(a)", database="other")
    feed = cluster.launch("changes", "--state", folder / "feed", "--initial", "app")
    cluster.execute("INSERT INTO t VALUES(0, 0, 'first')")
    feed.wait_for("first")
    with ThreadPoolExecutor() as pool:
        large = pool.submit(cluster.execute, FILL.format(ROWS))
        while not large.done():
            cluster.execute("INSERT INTO u VALUES(1)", database="other")
        large.result()
    cluster.execute("INSERT INTO t VALUES(-1, 0, 'last')")
    feed.wait_for('"last"')
    lines = [json.loads(line) for line in feed.output().splitlines() if line.startswith("{") and line.endswith("}")]
    ids = [line.get("new", {}).get("id", line["op"]) for line in lines]
    start = ids.index(1)
    assert ids[start - 1 : start + ROWS + 1] == ["commit", *range(1, ROWS + 1), "commit"]


@pytest.mark.check
def test_a_transaction_that_the_disk_cannot_hold_is_refused_and_stops_no_other_database(cluster):
    node = cluster.new(environment={"LIBDQLITE_TEST_PART_PAGES": "64", "LIBDQLITE_MEMORY_MIB": "16"})
    disk = cluster.mount_disk(node, 120)
    cluster.join(node)
    fill(cluster, 1)
    cluster.execute("DELETE FROM t")
    free = disk.free_mib()
    with closing(node.open("other")) as other, ThreadPoolExecutor() as pool:
        other.execute("CREATE TABLE u(a)")
        large = pool.submit(cluster.execute, FILL.format(20_000))
        while not large.done():
            other.execute("UPDATE u SET a = 1; INSERT INTO u SELECT 0 WHERE changes() = 0")
        with pytest.raises(Failure, match=r"disk is full.*code 13"):
            large.result()
    until("the space to come back", lambda: disk.free_mib() >= free - 20)
    cluster.execute(FILL.format(3000))
    assert cluster.query(STATES) == [[3000, 0, 0]]


@pytest.mark.check
def test_a_member_of_the_c_library_gets_one_entry_or_a_snapshot_but_never_a_part(cluster, c_host, c_library):
    cluster.grow(2, host=c_host, environment=BUDGET)
    old = cluster.add(host=c_library)

    def states_on_c():
        found = cluster.on_node(lambda node: node.open("app").query(STATES), old)
        cluster.transfer(1)
        return found

    cluster.transfer(1)
    fill(cluster)
    assert states_on_c() == [[ROWS, 0, 0]]
    # A leader that has never heard that member takes it for one of this library.
    cluster.kill(old)
    for number in (1, 2):
        cluster.kill(number)
        cluster.start(number, wait=False)
    cluster.execute(MIGRATION)
    cluster.start(old)
    assert states_on_c() == [[ROWS, 1, 1]]
    assert list(old.directory.glob("snapshot-*"))


@pytest.mark.check
def test_the_c_library_takes_a_directory_with_parts_only_after_the_way_back(cluster, c_host, c_library):
    node = cluster.add(host=c_host, environment=BUDGET)
    fill(cluster)
    node.kill()
    with pytest.raises(Failure):
        cluster.start(node, host=c_library)
        node.open("app").query(STATES)
    node.kill()
    cluster.start(node, host=c_host, environment={"LIBDQLITE_MEMORY_MIB": "0", "LIBDQLITE_TRACE": "1"})
    node.wait_for("the C library can take this directory")
    assert cluster.query(STATES) == [[ROWS, 0, 0]]
    node.kill()
    cluster.start(node, host=c_library)
    joined = cluster.add(host=c_library)
    assert cluster.on_node(lambda node: node.open("app").query(STATES), joined) == [[ROWS, 0, 0]]


@pytest.mark.full
@pytest.mark.check
def test_a_follower_of_an_idle_cluster_finds_the_way_back_although_a_snapshot_covers_the_parts(cluster):
    cluster.grow(3, environment={"LIBDQLITE_MEMORY_MIB": "64"})
    fill(cluster, 10_000)
    node = cluster.followers()[0]
    until("the snapshot", lambda: list(node.directory.glob("snapshot-*.meta")))
    cluster.restart(node, "--memory", "0")
    node.wait_for("the C library can take this directory")


@pytest.mark.check
def test_top_shows_how_far_a_large_transaction_has_come(cluster, server):
    node = cluster.add(environment=BUDGET)
    fill(cluster)

    def large():
        return json.loads(server.require("top", "--servers", cluster.servers(), "--json"))["large_transactions"]

    until("the end of the commit", lambda: not large())
    with closing(node.open("app")) as client:
        client.execute("PRAGMA cache_size = 10")
        client.execute("BEGIN")
        client.execute("UPDATE t SET state = 1")
        [found] = large()
        assert (found["database"], found["stored_bytes"]) == ("app", 0)
        assert ROWS * 3000 < found["changed_bytes"] <= (ROWS + 10) * 4096
        assert "app: a transaction has changed 2 MiB" in server.require("top", "--servers", cluster.servers())
        client.execute("ROLLBACK")
    until("the end of the transaction", lambda: not large())
