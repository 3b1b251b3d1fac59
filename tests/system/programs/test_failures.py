"""Ordinary programs whose leader or cluster is lost, or that stay idle."""

import json
import sys

import pytest
from harness import free_address, until
from programs.support import HERE, PAGES, Worker, finish

pytestmark = [pytest.mark.check, pytest.mark.shipped]


@pytest.mark.full
@pytest.mark.lasts(20)
def test_killed_leaders_lose_no_write_and_disturb_no_reader(three, programs, size):
    database, still = programs.stub("numbers"), programs.stub("still")
    rows = "WITH RECURSIVE s(i) AS (SELECT 1 UNION ALL SELECT i+1 FROM s WHERE i<300) INSERT INTO t SELECT i, zeroblob(3000) FROM s"
    programs.output("sqlite3", still, f"CREATE TABLE t(a, b); {rows}")
    # Nearly each page comes from the leader.
    reader = Worker(programs, "reader", "reader.py", still, DQLITE_CACHE_KIB="12")
    writers = [Worker(programs, f"writer{number}", "writer.py", database) for number in range(2)]

    def all_go_on():
        reader.wait_for_more(1)
        for writer in writers:
            writer.wait_for_more(20)

    all_go_on()
    for _ in range(size("kills", 4)):
        (killed := three.leader()).kill()
        three.leader()
        three.start(killed)
        all_go_on()
    reader.finish()
    acknowledged = [number for writer in writers for number in writer.finish()]
    assert sorted(programs.run("sqlite3", database, "SELECT n FROM t").stdout.split()) == sorted(acknowledged)


@pytest.mark.full
@pytest.mark.lasts(10)
def test_threads_that_share_commits_are_told_the_truth_when_leaders_are_killed(three, programs, size):
    database = programs.stub("shared", "?provisional")
    programs.output("sqlite3", database, "CREATE TABLE t(name UNIQUE, before, slept)")
    writers = [Worker(programs, f"threads{number}", "threads.py", database) for number in range(2)]
    for kills in range(size("kills", 2) + 1):
        if kills:
            (killed := three.leader()).kill()
            three.leader()
            three.start(killed)
        for writer in writers:
            writer.wait_for_more(60)
    told = {name: (outcome, int(start), int(end)) for writer in writers for name, outcome, start, end in map(str.split, writer.finish())}
    assert programs.output("sqlite3", database, "PRAGMA integrity_check; SELECT count(*) FROM t WHERE before != rowid - 1").split() == ["ok", "0"]
    stored, last_start = programs.output("sqlite3", database, "SELECT name FROM t ORDER BY rowid").split(), 0
    assert set() < {name for name in told if told[name][0] == "ok"} <= set(stored)
    for outcome, start, end in map(told.get, stored):
        assert outcome == "unknown" or (outcome == "ok" and last_start < end)
        last_start = max(last_start, start)


@pytest.mark.full
def test_a_large_commit_is_repeated_when_its_leader_is_killed(cluster, programs):
    for number in (1, 2, 3):
        cluster.join(cluster.new("--metrics", cluster.metrics_address(number), environment={**PAGES, "LIBDQLITE_TEST_PART_PAGES": "1"}))
    cluster.wait_until_healthy()
    rows = "WITH s(i) AS (VALUES (1) UNION ALL SELECT i + 1 FROM s LIMIT 600) SELECT 0 AS n, zeroblob(3000) FROM s"
    cluster.execute(f"CREATE TABLE t AS {rows}")
    process = programs.start("commanded.py", programs.stub("app"), DQLITE_TEST_OVERFLOW_BYTES="4096")
    # While the program sends its pages, and while the leader replicates them.
    for number, parts in enumerate((0, 30), 1):
        print("BEGIN", "UPDATE t SET n = n + 1", sep="\n", file=process.stdin, flush=True)
        assert [process.stdout.readline() for _ in range(2)] == ["[]\n"] * 2
        killed = cluster.leader()
        wanted = cluster.metrics(killed)["dqlite_applied_index"] + parts
        print("COMMIT", file=process.stdin, flush=True)
        until(f"{parts} parts", lambda: cluster.metrics(killed)["dqlite_applied_index"] >= wanted)  # noqa: B023
        killed.kill()
        assert process.stdout.readline() == "[]\n"
        assert cluster.query("SELECT count(*), min(n), max(n) FROM t") == [[600, number, number]]
        cluster.start(killed)
        cluster.wait_until_healthy()


def test_certificates_come_from_the_stub_or_the_environment(cluster, server, programs, folder):
    def pair(number):
        return "--cert", f"certs/{number}.crt", "--key", f"certs/{number}.key"

    server.require("certificate", "--dir", "certs", "127.0.0.1", "127.0.0.2", "127.0.0.3")
    nodes = {}
    for number in (1, 2, 3):
        node = cluster.serve(f"node{number}", free_address(), *pair(number), *server.options_to_join(list(nodes)), environment=PAGES)
        nodes[node.address] = node
    server.wait_until_healthy(list(nodes), *pair(1))
    writer = Worker(programs, "writer", "writer.py", programs.stub("secured", "?cert=certs/1.crt&key=certs/1.key"))
    writer.wait_for_more(20)
    until("a leader", lambda: nodes.get(server.status(list(nodes), *pair(1))["leader"], False)).kill()
    writer.wait_for_more(20)
    acknowledged = writer.finish()
    stored = programs.run("sqlite3", programs.stub("secured"), "SELECT n FROM t", DQLITE_CERT=f"{folder}/certs/2.crt", DQLITE_KEY=f"{folder}/certs/2.key")
    assert sorted(stored.stdout.split()) == sorted(acknowledged)

    server.require("certificate", "--dir", "others", "127.0.0.1")
    for options, expected in (
        ("", "expects TLS: name the certificate and its key"),
        ("?cert=others/1.crt&key=others/1.key", "both need a certificate from the same CA"),
        ("?cert=certs/1.crt", "key=FILE"),
        ("?cert=none.crt&key=none.key", "none.crt"),
    ):
        message = programs.run("sqlite3", programs.stub("refused", options), "SELECT 1 FROM t").stderr
        assert expected in message and "no leader found" not in message


def test_a_write_that_changes_nothing_fails_if_it_met_a_lost_commit(three, programs):
    database = programs.stub("unchanged")
    programs.output("sqlite3", database, "CREATE TABLE t(id INTEGER PRIMARY KEY); INSERT INTO t VALUES(1)")
    other = programs.start("unchanged.py", database, "UPDATE t SET id = 2")
    asked = programs.start("unchanged.py", database, "DELETE FROM t WHERE id = 1", "INSERT INTO t VALUES(2)")
    assert other.stdout.readline() == asked.stdout.readline() == "ready\n"
    leader = three.leader()
    followers = [node for node in three if node is not leader]
    three.kill(*followers)
    print("go", file=other.stdin, flush=True)
    until("the uncommitted update", lambda: bool(three.metrics(leader).get("dqlite_uncommitted_transactions")) or not three.leads(leader))
    print("go", file=asked.stdin, flush=True)
    until("the leader to step down", lambda: not three.leads(leader))
    other.kill()
    leader.kill()
    for node in followers:
        three.start(node)
    results = json.loads(finish(asked))
    three.start(leader)
    # The other program's update never was: row 1 is still there, and row 2 never was.
    assert [0, [1]] not in results
    assert "UNIQUE constraint failed: t.id" not in [outcome for outcome, rows in results if isinstance(rows, list)]


@pytest.mark.parametrize(("part", "options"), [("idle_transaction", ""), ("old_versions", "?stale=600000")], ids=["idle_transaction", "old_versions"])
def test_retries_lose_nothing_and_succeed(cluster, c_host, programs, part, options):
    cluster.add(host=c_host, environment={**PAGES, "LIBDQLITE_IDLE_TRANSACTION_TIMEOUT_MS": "100"})
    done = programs.run(sys.executable, HERE / "retries.py", programs.stub(part, options), part)
    assert done.returncode == 0, done.stderr


def test_no_page_or_schema_of_a_replaced_cluster_is_used(cluster, c_host, programs):
    """The next cluster has the same terms, entries, page counts and schema cookies, as after a recovery or a restore, and other content."""
    node = cluster.add(host=c_host, environment=PAGES)
    rows, schema, other = map(programs.stub, ("rows", "schema", "other"))

    def fill(value, tables):
        programs.run("sqlite3", rows, f"CREATE TABLE t(k); INSERT INTO t VALUES('{value}')")
        programs.run("sqlite3", schema, "".join(f"CREATE TABLE {name}(k); INSERT INTO {name} VALUES('{name}');" for name in tables))

    within, between = programs.commanded(rows), programs.commanded(schema)
    fill("lost", "ab")
    assert [within("BEGIN"), within("SELECT k FROM t"), between("SELECT k FROM a")] == [[], [["lost"]], [["a"]]]
    cluster.empty(node)
    cluster.start(node)
    fill("kept", "ba")
    programs.run("sqlite3", other, "CREATE TABLE t(k)")
    assert within("INSERT INTO t VALUES('program')") == "disk I/O error"
    within("ROLLBACK")
    assert within("SELECT k FROM t") == [["kept"]]
    assert between("SELECT k FROM a") == [["a"]], "the table has another place now"
    between("CREATE TABLE c(k)")
    assert programs.run("sqlite3", schema, "PRAGMA schema_version; PRAGMA integrity_check").stdout == "3\nok\n"


def test_idle_programs_keep_no_slots_of_the_page_file(cluster, c_host, programs):
    mib = 16
    settings = {"LIBDQLITE_MEMORY_MIB": str(mib), "LIBDQLITE_OLD_READER_GRACE_MS": "3600000", "LIBDQLITE_METRICS": cluster.metrics_address(1)}
    node = cluster.add(host=c_host, environment={**PAGES, **settings})
    database = programs.stub("idle")
    busy, reader, writer = map(programs.commanded, (database, database, programs.stub("small")))

    def taken():
        found = until("the metrics", lambda: "dqlite_page_file_bytes" in (page := cluster.metrics(node)) and page)
        return (found["dqlite_page_file_bytes"] - found["dqlite_page_file_free_bytes"]) / 2**20

    def rewrite():
        for part in range(8):
            assert busy(f"UPDATE t SET v = randomblob(4000) WHERE rowid % 8 = {part}") == []
        return taken() < mib * 1.75

    busy("CREATE TABLE t(v)")
    busy(f"WITH n(i) AS (SELECT 1 UNION ALL SELECT i+1 FROM n WHERE i<{mib * 256}) INSERT INTO t SELECT randomblob(4000) FROM n")
    until("a spill", lambda: taken() >= mib)
    assert [reader("SELECT min(rowid) FROM t"), writer("CREATE TABLE t(v)")] == [[[1]], []]
    until("the slots of the first rows", rewrite)
