"""The connections that a worker keeps to the leader and to its node."""

import pytest
from harness import free_address

# This process is attached to a stand-by without TLS, so its TCP connections are those to the leader.
AT_A_FOLLOWER = """
        leader, follower = Agent(), Agent()
        leader(f"(node := Node('a', address={sys.argv[1]!r}, voters=1, standbys=1)).wait_until_ready(120)")
        for n in range(int(sys.argv[3])):
            leader(f"run(node.database('db{n}'), 'CREATE TABLE t AS SELECT {n} AS n')")
        follower(f"Node('b', address={sys.argv[2]!r}, join={sys.argv[1]!r}, voters=1, standbys=1).wait_until_ready(120)")
        node = Node("b", attach_only=True)
        paths = [node.database(f"db{n}") for n in range(int(sys.argv[3]))]
        read_locally(db := sqlite3.connect(node.database(f"db{len(paths) - 1}", stale="forever")), "SELECT n FROM t")
        db.close()

        def connect(path):
            return sqlite3.connect(path, timeout=120, isolation_level=None)

        def value(db):
            return db.execute("SELECT n FROM t").fetchall()[0][0]

        def to_leader():
            with os.scandir("/proc/self/fd") as descriptors:
                own = {os.readlink(it) for it in descriptors}
            with open("/proc/net/tcp") as table:
                return own & {f"socket:[{line.split()[9]}]" for line in table}

        # The opening above may have asked the leader.
        before = to_leader()
"""

LINKS = """
        def links(agent):
            return subprocess.run(f"cat /proc/{agent.pid}/task/*/comm", shell=True, capture_output=True).stdout.split().count(b"dqlite-reader")
"""


@pytest.mark.full
def test_a_worker_keeps_few_connections_however_many_databases_it_has_closed(python):
    program = """
        for changes in range(2):
            for n, path in enumerate(paths):
                assert run(path, "SELECT n FROM t") == [n + changes]
                run(path, "UPDATE t SET n = n + 1")
                assert len(to_leader()) <= 16
        until(lambda: links(follower) == 1)
        follower.kill(), leader.kill()
    """
    python(LINKS + AT_A_FOLLOWER + program, free_address(), free_address(), "20")


def test_a_worker_that_cycles_through_many_databases_keeps_its_connections(python):
    program = """
        def cycles_without_dialling():
            kept = to_leader()
            for n, path in enumerate(paths):
                assert run(path, "SELECT n FROM t") == [expected[n]]
                if n % 3 == 0:
                    run(path, "UPDATE t SET n = n + 100")
                    expected[n] += 100
            return to_leader() == kept

        expected = list(range(len(paths)))
        assert any(cycles_without_dialling() for _ in range(5))
        for n, value in enumerate(expected):
            assert leader(f"run(node.database('db{n}'), 'SELECT n FROM t')") == [value]
        follower.kill(), leader.kill()
    """
    python(AT_A_FOLLOWER + program, free_address(), free_address(), "20")


def test_open_readers_share_a_connection_for_each_database_and_keep_it(python):
    program = """
        def read_all():
            begins = sum(counter(db, "begins") for _, db in readers)
            assert [value(db) for _, db in readers] == [n for n, _ in readers]
            return sum(counter(db, "begins") for _, db in readers) == begins

        def shares():
            # On a slow machine a reader may have fallen back to the leader.
            readers[:] = [(n, connect(paths[n])) for n in [*range(len(paths)), *30 * [0]]]
            return read_all()

        readers = []
        until(shares)
        kept = to_leader() - before
        assert len(kept) == len(paths)
        read_all()
        assert to_leader() - before == kept
        follower.kill(), leader.kill()
    """
    python(AT_A_FOLLOWER + program, free_address(), free_address(), "20")


@pytest.mark.parametrize("end", ["exit", "kill"])
def test_open_connections_go_on_at_the_leader_when_their_node_has_ended(python, end):
    program = """
        *readers, writer = (connect(paths[0]) for _ in range(4))
        assert [value(db) for db in [*readers, writer]] == 4 * [0]
        writer.execute("UPDATE t SET n = 1")
        # More than the pool keeps.
        [run(path, "SELECT n FROM t") for path in paths[1:]]
        getattr(follower, sys.argv[4])()
        assert [value(db) for db in readers] == 3 * [1]
        for n, db in enumerate([writer, *readers], 2):
            db.execute("UPDATE t SET n = n + 1")
            assert [value(db) for db in readers] == 3 * [n]
        leader.kill()
    """
    python(AT_A_FOLLOWER + program, free_address(), free_address(), "19", end)


def test_a_lone_writer_reads_between_its_writes_on_one_connection(python):
    program = """
        db = connect(paths[0])
        for step in range(60):
            if step % 10 == 9:
                leader("run(node.database('db0'), 'UPDATE t SET n = n + 1')")
            else:
                db.execute("UPDATE t SET n = n + 1")
            assert [value(db), value(db)] == 2 * [step + 1]
        assert len(to_leader() - before) == 1
        follower.kill(), leader.kill()
    """
    python(AT_A_FOLLOWER + program, free_address(), free_address(), "1")


def test_idle_links_give_way_to_writers_when_descriptors_are_short(python):
    program = """
        host = Agent("prlimit", "--nofile=256")
        host("run((node := Node('d')).database('app'), 'CREATE TABLE t AS SELECT 0 AS n')")
        path = Node("d", attach_only=True).database("app")
        readers = [sqlite3.connect(path, timeout=120, isolation_level=None) for _ in range(100)]
        # Each open transaction has a link. The last 64 descriptors are the node's reserve.
        for db in readers:
            db.execute("BEGIN")
            db.execute("SELECT n FROM t").fetchall()
        assert links(host) == len(readers)
        [db.commit() for db in readers[1:]]
        writers = [sqlite3.connect(path, timeout=120, isolation_level=None) for _ in range(150)]
        for db in writers:
            db.execute("UPDATE t SET n = n + 1")
        assert readers[0].execute("SELECT n FROM t").fetchall() == [(0,)]
        assert readers[1].execute("SELECT n FROM t").fetchall() == [(150,)]
        host.kill()
    """
    python(LINKS + program)


def test_a_worker_reads_on_while_clients_have_all_descriptors_of_its_node(python):
    program = """
        import socket
        host = Agent("prlimit", "--nofile=256")
        host(f"run((node := Node('d', address={sys.argv[1]!r})).database('app'), 'CREATE TABLE t AS SELECT 7 AS n')")
        path = Node("d", attach_only=True).database("app")
        readers = [sqlite3.connect(path, timeout=120, isolation_level=None) for _ in range(3)]
        for db in readers:
            db.execute("BEGIN")
            db.execute("SELECT n FROM t").fetchall()
        [db.commit() for db in readers]
        assert links(host) == 3
        ip, port = sys.argv[1].split(":")
        clients = [socket.create_connection((ip, int(port))) for _ in range(256)]
        until(lambda: links(host) < 3)
        for db in readers:
            local = counter(db, "local transactions")
            assert db.execute("SELECT n FROM t").fetchall() == [(7,)]
            assert counter(db, "local transactions") > local
        until(lambda: links(host) == 1)
        host.kill()
    """
    python(LINKS + program, free_address())
