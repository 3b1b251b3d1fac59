"""Processes that read from the node of another process."""


import pytest
from harness import free_address

FILL = "CREATE TABLE t AS WITH s(n) AS (VALUES (1) UNION ALL SELECT n + 1 FROM s LIMIT 500) SELECT 1 AS n, zeroblob(3000) AS padding FROM s"


@pytest.mark.parametrize("cache", [{}, {"DQLITE_CACHE_KIB": "64"}], ids=["cached", "beyond_the_cache"])
def test_a_worker_reads_what_plain_sqlite_has(python, seed, cache):
    program = """
        import random
        chance, host = random.Random(sys.argv[1]), Agent()
        host("(node := Node('d')).wait_until_ready(120)")
        node = Node("d", attach_only=True)
        # More databases than the process keeps connections for.
        models = {f"db{n}": sqlite3.connect(":memory:", isolation_level=None) for n in range(10)}
        readers = {name: [node.connect(name), sqlite3.connect(node.database(name, stale="forever"))] for name in models}
        for step in range(100):
            name = chance.choice([*models, *10 * ["db0"]])
            if step % 25 == 24:
                node.delete_database(name)
                models[name].execute("DROP TABLE IF EXISTS t")
            statement = chance.choice([
                f"WITH s(n) AS (VALUES (1) UNION ALL SELECT n + 1 FROM s LIMIT 90) INSERT INTO t SELECT n, printf('%2000d', {step}) FROM s",
                f"INSERT INTO t VALUES ({step}, 'one')",
                f"UPDATE t SET text = text || 'x' WHERE n % 30 = {step % 30}",
                f"DELETE FROM t WHERE n > {chance.randrange(90)}",
                "VACUUM",
            ])
            statements = ["CREATE TABLE IF NOT EXISTS t (n, text)", statement]
            chance.choice([host, lambda code: eval(code)])(f"run(node.database({name!r}), *{statements!r})")
            models[name].executescript(";".join(statements))
            query = "SELECT * FROM t ORDER BY n, text"
            for db in readers[name]:
                assert read_locally(db, query) == models[name].execute(query).fetchall(), (step, statement)
    """
    python(program, str(seed), **cache)


def test_the_endless_lease_of_a_killed_node_does_not_hide_its_successors_commits(python):
    python("""
        first, second = Agent(), Agent()
        first("run(Node('d').database('app'), 'CREATE TABLE t AS SELECT 1 AS n')")
        db = Node("d", attach_only=True).connect("app")
        assert read_locally(db, "SELECT n FROM t") == [(1,)]
        first.kill()
        second("run(Node('d').database('app'), 'UPDATE t SET n = 2')")
        assert read_locally(db, "SELECT n FROM t") == [(2,)]
    """)


def test_a_frozen_worker_keeps_its_version_and_holds_up_neither_writes_nor_a_stop(python):
    program = """
        host = Agent()
        path = host("(node := Node('d')).database('app')")
        host(f"run({path!r}, {sys.argv[1]!r})")
        worker = Agent(parent=host)
        worker("read_locally(db := node.connect('app'), 'SELECT n FROM t LIMIT 1')")
        worker("[db.execute(it).fetchall() for it in ('BEGIN', 'SELECT n FROM t LIMIT 1')]")
        for action in f"[(run({path!r}, 'UPDATE t SET n = n + 1'), time.sleep(0.1)) for _ in range(3)]", "node.stop()":
            os.kill(worker.pid, signal.SIGSTOP)
            try:
                host(action)
            finally:
                os.kill(worker.pid, signal.SIGCONT)
            assert action == "node.stop()" or worker("db.execute('SELECT sum(n) FROM t').fetchall()") == [(500,)]
        host("Node('d').wait_until_ready(120)")
        worker("db.rollback()")
        assert worker("read_locally(db, 'SELECT sum(n) FROM t')") == [(2000,)]
    """
    python(program, FILL)


@pytest.mark.parametrize("offset", [0, pytest.param(1000, marks=pytest.mark.soak)], ids=["one_clock", "nodes_with_later_clocks"])
def test_workers_read_by_leases_and_without_a_majority_only_with_stale_forever(python, offset):
    program = """
        offset, *peers = sys.argv[1:]
        hosts = [Agent(*["unshare", "--time", "--fork", f"--boottime={offset}"] * (offset != "0")) for _ in peers]
        starts = [f"(node := Node('d{n}', address={peers[n]!r}, peers={peers!r}, reads='local')).wait_until_ready(120)" for n in range(3)]
        threads = [threading.Thread(target=host, args=[start]) for host, start in zip(hosts, starts)]
        [it.start() for it in threads], [it.join() for it in threads]
        hosts[0]("until(lambda: [it.role for it in node.members()] == 3 * ['voter'])")
        hosts[0]("retry(lambda: run(node.database('app'), 'CREATE TABLE IF NOT EXISTS t AS SELECT 0 AS n'))")
        nodes = [Node(f"d{n}", attach_only=True) for n in range(3)]
        readers = [node.connect("app") for node in nodes]
        for n in range(1, 10):
            hosts[n % 3](f"retry(lambda: run(node.database('app'), 'UPDATE t SET n = {n}'))")
            assert [read_locally(db, "SELECT n FROM t") for db in readers] == 3 * [[(n,)]]

        leaders = []
        until(lambda: leaders.append(nodes[0].leader()) or leaders[-1])
        last = (peers.index(leaders[-1].address) + 1) % 3
        exact = sqlite3.connect(nodes[last].database("app", connect=1))
        [host.kill() for host in hosts if host is not hosts[last]]

        def is_refused():
            try:
                assert exact.execute("SELECT n FROM t").fetchall() == [(9,)]
            except sqlite3.OperationalError:
                return True

        until(is_refused)
        assert retry(lambda: run(nodes[last].database("app", stale="forever", connect=1), "SELECT n FROM t")) == [9]
        hosts[last].kill()
    """
    python(program, str(offset), *(free_address() for _ in range(3)))


# This process is attached to a stand-by, whose role no election changes.
AT_A_FOLLOWER = """
        leader, follower = Agent(), Agent()
        leader(f"run((node := Node('a', address={sys.argv[1]!r}, voters=1, standbys=1)).database('app'), 'CREATE TABLE t AS SELECT 0 AS n')")
        follower(f"Node('b', address={sys.argv[2]!r}, join={sys.argv[1]!r}, voters=1, standbys=1).wait_until_ready(120)")
        path = Node("b", attach_only=True).database("app", stale="forever")
        db = sqlite3.connect(path, timeout=120, isolation_level=None)
        read_locally(db, "SELECT n FROM t")
"""


def test_a_forked_child_sees_its_parents_commits_with_stale_forever(python):
    program = """
        for n in range(1, 6):
            db.execute(f"UPDATE t SET n = {n}")
            if not (child := os.fork()):
                os._exit(run(path, "SELECT n FROM t")[0])
            assert os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]) == n
        follower.kill(), leader.kill()
    """
    python(AT_A_FOLLOWER + program, free_address(), free_address())


def test_a_writer_does_not_connect_to_its_node_while_it_holds_the_lock(python):
    program = """
        def is_connected():
            return subprocess.run(f"grep -qs dqlite-reader /proc/{follower.pid}/task/*/comm", shell=True).returncode == 0

        db.execute("UPDATE t SET n = n + 1")
        assert is_connected()
        follower.kill()
        follower = Agent()
        follower("Node('b').wait_until_ready(120)")
        db.execute("UPDATE t SET n = n + 1")
        assert not is_connected()
        assert read_locally(db, "SELECT n FROM t") == [(2,)] and is_connected()
        follower.kill(), leader.kill()
    """
    python(AT_A_FOLLOWER + program, free_address(), free_address())


def test_an_open_read_outlives_its_node_although_the_database_has_changed(python):
    program = """
        leader(f"run(node.database('app'), 'DROP TABLE t', {sys.argv[3]!r})")
        db = sqlite3.connect(Node("b", attach_only=True).database("app"), timeout=120, isolation_level=None)

        def begins_locally():
            db.rollback()
            before = counter(db, "begins")
            db.execute("BEGIN")
            db.execute("SELECT n FROM t LIMIT 1").fetchall()
            return counter(db, "begins") == before

        until(begins_locally)
        leader("run(node.database('app'), 'UPDATE t SET n = 2')")
        if not (child := os.fork()):
            db.execute("PRAGMA dqlite_status").fetchall(), db.rollback(), os._exit(0)
        assert os.waitpid(child, 0)[1] == 0
        follower.kill()
        db.execute("PRAGMA dqlite_status").fetchall()
        assert db.execute("SELECT sum(n) FROM t").fetchall() == [(500,)]
        db.commit()
        db.execute("UPDATE t SET n = n + 1")
        assert db.execute("SELECT sum(n) FROM t").fetchall() == [(1500,)]
        leader.kill()
    """
    python(AT_A_FOLLOWER + program, free_address(), free_address(), FILL)


def test_a_writer_goes_on_beside_its_frozen_node(python):
    program = """
        leader(f"run(node.database('app'), 'DROP TABLE t', {sys.argv[3]!r})")
        db.execute("UPDATE t SET n = 1 WHERE rowid = 1")
        read_locally(db, "SELECT n FROM t LIMIT 1")
        leader("run(node.database('app'), 'UPDATE t SET n = 0 WHERE rowid = 1', 'UPDATE t SET n = 1 WHERE rowid = 1')")
        os.kill(follower.pid, signal.SIGSTOP)
        try:
            db.execute("UPDATE t SET n = n + 1")
        finally:
            os.kill(follower.pid, signal.SIGCONT)
        assert read_locally(db, "SELECT sum(n) FROM t") == [(1000,)]
        follower.kill(), leader.kill()
    """
    python(AT_A_FOLLOWER + program, free_address(), free_address(), FILL)


@pytest.mark.soak
def test_processes_of_this_release_and_the_last_share_a_directory_and_take_it_over_in_turn(python, last_site):
    program = """
        def start(release):
            agent = Agent(*["env", f"PYTHONPATH={sys.argv[1]}"] * (release == "last"))
            assert agent("dqlite_embed.__file__").startswith(sys.argv[1]) == (release == "last")
            agent("(node := Node('d')).wait_until_ready(120), (db := sqlite3.connect(node.database('app'), timeout=120, isolation_level=None))")
            return agent

        processes, rows = [start("last")], 0
        processes[0]("db.execute('CREATE TABLE t (n)')")
        for release, end in ("this", Agent.exit), ("last", Agent.kill), ("this", Agent.kill), ("last", Agent.exit), ("this", Agent.exit):
            processes.append(start(release))
            for writer in 3 * processes:
                writer("db.execute('INSERT INTO t VALUES (1)')")
                rows += 1
                assert [reader("db.execute('SELECT count(*) FROM t').fetchall()") for reader in processes] == 2 * [[(rows,)]]
            end(processes.pop(0))
            assert processes[0]("db.execute('SELECT count(*) FROM t').fetchall()") == [(rows,)]
        assert processes[0]("run(node.database('app'), 'PRAGMA integrity_check')") == ["ok"]
    """
    python(program, str(last_site))
