"""Crowds of long, endless and blocked statements: the node's threads follow its processors, and other clients are served."""

from pathlib import Path

import pytest
from harness import compile_shim, until
from harness.crowd import ENDLESS, NUMBERS, SORT, TABLE, Group, Peaks, press, running_threads
from limits.mounts import private_mounts

from overload.limited import on_two_processors, with_tasks

# An idle node has ten threads. Statements that have overrun can take eight more, and running and paused ones about twenty.
THREADS_MAX = 48
CROWD = 150

COUNT = f"{NUMBERS.format('?')} SELECT count(*) FROM n"


def threads(node):
    peaks = Peaks()
    peaks.watch(node.pid)
    return peaks.threads


def sql_threads(node):
    return sum(path.read_text() == "dqlite-sql\n" for path in Path(f"/proc/{node.pid}/task").glob("*/comm"))


def start(cluster, c_host, *options, wrapper=(), **setup):
    node = cluster.join(cluster.new(*options, host=c_host, wrapper=[*on_two_processors(), *wrapper], **setup))
    node.open("app").execute(f"CREATE TABLE IF NOT EXISTS w(a); {TABLE}")
    return node


def begin(node, count, sql, parameters=()):
    clients = [node.open("app") for _ in range(count)]
    for client in clients:
        client.send("query_sql", db=0, sql=sql, params=parameters)
    return clients


def assert_others_are_served(node):
    client = node.open("app")
    assert client.query("SELECT i FROM t WHERE rowid = 7") == [[7]]
    # A long read with the write lock.
    client.execute("BEGIN IMMEDIATE")
    assert client.query(f"{NUMBERS.format(50_000)} SELECT max(i) FROM n") == [[50_000]]
    client.execute("INSERT INTO w VALUES(1)")
    client.execute("COMMIT")


@pytest.mark.full
@pytest.mark.parametrize("kind", ["one text", "literals", "shapes", "short before", "writes"])
def test_threads_do_not_follow_the_clients(cluster, c_host, kind):
    node = start(cluster, c_host)
    clients = [node.open(f"db{number}" if kind == "writes" else "app") for number in range(CROWD)]
    if kind == "short before":
        clients[0].execute("CREATE TABLE bound AS SELECT 1 AS most")
        sql = "SELECT count(DISTINCT x) FROM t WHERE rowid <= (SELECT most FROM bound)"
        assert [clients[0].query(sql) for _ in range(30)] == [[[1]]] * 30
        clients[0].execute("UPDATE bound SET most = 20000")
    elif kind == "writes":
        for client in clients:
            client.execute("CREATE TABLE w(a)")
    crowd = {
        "one text": Group(clients, lambda _: SORT),
        "literals": Group(clients, lambda number: f"{SORT} WHERE i > -{number}"),
        "shapes": Group(clients, lambda number: f"{SORT} AS t{number}"),
        "short before": Group(clients, lambda _: sql),
        "writes": Group(clients, lambda _: f"{NUMBERS.format(100_000)} INSERT INTO w SELECT count(*) FROM n", "exec_sql"),
    }[kind]
    write = Group([node.open("app")], lambda _: "INSERT INTO w VALUES(1)", "exec_sql", 0.02)
    peaks = press(node.pid, [crowd, write], seconds=120, answers=CROWD)
    assert (len(crowd.times) >= CROWD, crowd.failures, write.failures) == (True, {}, {})
    assert write.times
    # A write cannot be stopped, so each database's writer keeps a thread while it waits. Such threads must sleep.
    assert (running_threads(node.pid) if kind == "writes" else peaks.threads) <= THREADS_MAX


@pytest.mark.full
@pytest.mark.parametrize("request_kind", ["query_sql", "exec_sql"])
def test_a_quick_run_overtakes_the_slow_runs_of_its_own_text(cluster, c_host, request_kind):
    node = start(cluster, c_host)
    quick, *crowd = [node.open(f"db{number}") for number in range(25)]
    sql = COUNT if request_kind == "query_sql" else f"INSERT INTO w {COUNT}"
    for client in quick, *crowd:
        client.execute("CREATE TABLE w(a)")
    for _ in range(4):
        quick.send(request_kind, db=0, sql=sql, params=[500_000])
        quick.receive()
    for client in crowd:
        client.send(request_kind, db=0, sql=sql, params=[1 << 62])
    # None of the crowd ends, so any wait for one of them is endless.
    for _ in range(200):
        quick.send(request_kind, db=0, sql=sql, params=[1])
        quick.receive()
    until("most of the crowd to sleep", lambda: running_threads(node.pid) <= 12)


@pytest.mark.full
def test_a_read_is_repeated_only_if_nobody_can_tell(cluster, c_host):
    shim = compile_shim(Path(__file__).with_name("nap.c"), cluster.folder)
    node = start(cluster, c_host, environment={"LD_PRELOAD": str(shim), "NAP": str(cluster.folder / "nap")})
    clients = [node.open("app") for _ in range(60)]
    for number, client in enumerate(clients):
        client.execute("BEGIN")
        if number % 3 == 1:
            client.execute("CREATE TEMP TABLE own AS SELECT 5")
        assert client.query("SELECT count(*) FROM w") == [[0]]
    node.open("app").execute("INSERT INTO w VALUES(1)")
    for number, client in enumerate(clients):
        calls = "(SELECT count_call())" if number % 3 == 2 else "1"
        client.send("query_sql", db=0, sql=f"SELECT count(DISTINCT x), (SELECT count(*) FROM w) FROM t WHERE {calls}")
    assert [client.first_rows() for client in clients] == [[[20_000, 0]]] * 60
    assert [client.query("SELECT * FROM own") for client in clients[1::3]] == [[[5]]] * 20
    assert clients[0].query("SELECT count_call()") == [[21]]


@pytest.mark.full
@pytest.mark.parametrize("is_blocked", [False, True], ids=["endless", "blocked"])
def test_statements_that_never_end_starve_no_finite_one(cluster, c_host, is_blocked):
    nap = cluster.folder / "nap"
    shim = compile_shim(Path(__file__).with_name("nap.c"), cluster.folder)
    node = start(cluster, c_host, environment={"LD_PRELOAD": str(shim), "NAP": str(nap)})
    sql = f"{COUNT} WHERE i < 200000 OR nap()" if is_blocked else COUNT
    report = node.open("app")
    assert report.query(sql, [20_000]) == [[20_000]]
    nap.touch()
    crowd = begin(node, 12, sql, [200_000 if is_blocked else 1 << 62])
    assert report.query(sql, [20_000]) == [[20_000]]
    assert_others_are_served(node)
    nap.unlink()
    if is_blocked:
        assert [client.first_rows() for client in crowd] == [[[200_000]]] * 12


@pytest.mark.full
def test_at_the_limit_on_tasks_readers_hold_up_no_write_handover_or_stop(cluster, c_host):
    first = start(cluster, c_host, wrapper=with_tasks(40))
    second = cluster.join(cluster.new(host=c_host))
    for end in (lambda: cluster.transfer(second), first.stop):
        cluster.transfer(first)
        begin(first, 60, ENDLESS)
        until("the limit", lambda: sql_threads(first) >= 3)
        assert_others_are_served(first)
        assert threads(first) <= 30
        end()
    assert "STOPPED 0" in first.output()


@pytest.mark.full
def test_a_cgroups_limit_on_tasks_is_mostly_left_to_the_host(cluster, c_host):
    cgroup = cluster.folder / "cgroup"
    (cgroup / "pids").mkdir(parents=True)
    for name in ("pids.max", "pids/pids.max"):
        (cgroup / name).write_text("60\n")
    with private_mounts(f"mount --bind {cgroup} /sys/fs/cgroup") as wrapper:
        node = start(cluster, c_host, wrapper=wrapper, environment={"LIBDQLITE_TRACE": "3"})
        begin(node, 60, ENDLESS)
        node.wait_for("no further SQL thread: the host program keeps the rest of the cgroup's limit on tasks")
        assert threads(node) <= 24
        assert_others_are_served(node)


@pytest.mark.full
def test_a_storm_of_timeouts_ends_with_its_load(cluster, c_host):
    node = start(cluster, c_host)
    idle = threads(node)
    for _ in range(5):
        for client in begin(node, CROWD, ENDLESS):
            client.close()
    assert_others_are_served(node)
    until("the end of all statements", lambda: threads(node) <= idle + 1)


def test_queued_statements_are_interrupted_without_waiting_for_their_turn(cluster, c_host):
    node = start(cluster, c_host, wrapper=with_tasks(40))
    crowd = begin(node, 60, ENDLESS)
    until("the limit", lambda: sql_threads(node) >= 3)
    # At most a few of these have a thread, and the others keep theirs.
    for client in crowd[20:40]:
        client.send("interrupt", db=0)
    for client in crowd[20:40]:
        with pytest.raises(Exception, match="code 9"):
            client.receive()


@pytest.mark.full
@pytest.mark.parametrize("count", [1, 24])
def test_the_pool_thread_count_sets_how_many_long_statements_run_at_once(cluster, c_host, count):
    node = start(cluster, c_host, f"pool={count}")
    clients = [node.open("app") for _ in range(40)]
    # Its cost becomes known.
    for _ in range(3):
        clients[0].query(SORT)
    press(node.pid, [Group(clients, lambda _: SORT)], seconds=120, answers=40)
    assert (sql_threads(node) > 24) == (count == 24)
