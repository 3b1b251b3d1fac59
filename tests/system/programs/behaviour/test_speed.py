"""Round trips and conflicts. A busy machine lets early locks lapse, so those tests try until one run is undisturbed."""

import socket
import threading
from contextlib import suppress

import pytest
from harness import free_address, until
from harness.waiting import TIMEOUT
from programs.behaviour.support import Case


class Relay:
    """Passes connections on, and counts how often a client speaks after the server has."""

    def __init__(self, address, target):
        self.round_trips = 0
        self._target, self._listener = self._split(target), socket.create_server(self._split(address))
        threading.Thread(target=self._accept, daemon=True).start()

    def close(self):
        self._listener.shutdown(socket.SHUT_RDWR)
        self._listener.close()

    @staticmethod
    def _split(address):
        host, _, port = address.rpartition(":")
        return host, int(port)

    def _accept(self):
        with suppress(OSError):
            while True:
                threading.Thread(target=self._serve, args=(self._listener.accept()[0],), daemon=True).start()

    def _serve(self, client):
        with client, suppress(OSError), socket.create_connection(self._target) as server:
            answered = threading.Event()
            threading.Thread(target=self._copy, args=(server, client, answered.set), daemon=True).start()

            def count():
                self.round_trips += answered.is_set()
                answered.clear()

            self._copy(client, server, count)

    @staticmethod
    def _copy(source, sink, note):
        with suppress(OSError):
            sink.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            while data := source.recv(1 << 20):
                note()
                sink.sendall(data)
            sink.shutdown(socket.SHUT_RDWR)


class ReadAhead(Case):
    @pytest.mark.full
    def test_scattered_reads_take_few_requests_and_one_row_few_pages(self):
        self.client().execute(
            "CREATE TABLE t(a INTEGER PRIMARY KEY, b, c); CREATE INDEX i ON t(c); WITH n(i) AS (SELECT 1 UNION ALL "
            "SELECT i + 1 FROM n LIMIT 100000) INSERT INTO t SELECT i, zeroblob(200), i * i % 99991 FROM n"
        )
        code = """
            db = connect()
            db.executescript(sys.argv[2])
            print(*re.search(r"cache (\\d+) KiB.* (\\d+) reads", one(db, "PRAGMA dqlite_status")).groups())
        """
        by_key = "BEGIN;" + "".join(f"SELECT b FROM t WHERE a = {at**3 % 99991};" for at in range(500))
        for sql, cache, kib_max, reads_max in [
            ("SELECT b FROM t WHERE c < 2000", "65536", 65536, 180),
            (by_key, "65536", 65536, 180),
            (by_key, "2048", 2048, 600),
            ("SELECT b FROM t WHERE a = 77777", "65536", 32, 6),
        ]:
            kib, reads = map(int, self.python(code, self.stub(), sql, DQLITE_CACHE_KIB=cache)[0].split())
            self.assertTrue(kib <= kib_max and reads <= reads_max, (sql[:40], kib, reads))


class EarlyLocks(Case):
    @pytest.mark.full
    def test_autocommit_writes_take_one_round_trip_and_run_once(self):
        code = """
            db, calls = connect(), []
            db.create_function("note", 0, lambda: calls.append(1))
            db.executescript("DROP TABLE IF EXISTS t; CREATE TABLE t(a);" + "INSERT INTO t VALUES(note());" * 100)
            print(len(calls), one(db, "SELECT count(*) FROM t"))
        """
        address, bind = free_address(), free_address()
        relay = Relay(address, bind)
        self.addCleanup(relay.close)

        def takes_few():
            before = relay.round_trips
            self.assertEqual(self.python(code, f"dqlite://{address}/app"), ("100 100", ""))
            return relay.round_trips - before < 160

        with self.serve(self.folder / "node", address, "--new-cluster", "--bind", bind):
            until("100 writes in less than 160 round trips", takes_few)

    def test_a_lock_that_was_taken_early_is_given_back_and_others_writes_are_seen(self):
        code = """
            db, other = connect(), connect(timeout=20)
            db.execute("CREATE TABLE t(a PRIMARY KEY)")
            add = "INSERT INTO t SELECT count(*) FROM t;"
            for last in ["", "SELECT * FROM t", "DELETE FROM t WHERE a < 0", "INSERT INTO t VALUES(0)", "BEGIN; " + add + "COMMIT"]:
                print(attempt(lambda: db.executescript(add * 6 + last)))
                other.execute(add)
            print(one(db, "SELECT count(*) = max(a) + 1 FROM t"), one(other, "SELECT count(*) FROM t"))
        """
        self.assert_as_on_a_file(code)

    def test_a_program_that_exits_leaves_no_lock_with_its_child(self):
        code = """
            import ctypes
            db = connect()
            db.execute("CREATE TABLE t(a)")
            if not os.fork():
                sys.stdin.read()
                os._exit(0)
            db.executescript("INSERT INTO t VALUES(1);" * 20)
            ctypes.CDLL(None).exit(0)
        """
        self.assertEqual(self.start_python(code, self.stub()).wait(TIMEOUT), 0)
        self.assertEqual(self.python("print(attempt(lambda: connect(timeout=1).execute('DELETE FROM t')))", "app.db"), ("ok", ""))

    @pytest.mark.full
    def test_transactions_that_read_and_then_write_seldom_fail_and_lose_no_update(self):
        code = """
            db, failed = connect(timeout=50), 0
            print(flush=True)
            input()
            for _ in range(60):
                db.execute("BEGIN")
                value = one(db, "SELECT a FROM t")
                outcome = attempt(lambda: db.execute("UPDATE t SET a = ?", [value + 1]))
                db.execute("COMMIT" if outcome == "ok" else "ROLLBACK")
                failed += outcome != "ok"
            print(failed)
        """
        client, stub = self.client(), self.stub()
        client.execute("CREATE TABLE t(a); INSERT INTO t VALUES(0)")

        def few_fail():
            client.execute("UPDATE t SET a = 0")
            programs = [self.start_python(code, stub) for _ in range(4)]
            for program in programs:
                program.stdout.readline()
            for program in programs:
                print(file=program.stdin, flush=True)
            failed = sum(int(self.finish(program)[0]) for program in programs)
            self.assertEqual(client.query("SELECT a FROM t"), [[240 - failed]])
            return failed <= 12

        until("at most 5 % of failures", few_fail)

    def test_a_reader_that_was_expected_to_write_keeps_nobody_waiting(self):
        code = """
            db, other = connect(), connect(timeout=20)
            db.executescript("PRAGMA journal_mode=WAL; CREATE TABLE t(a)")
            for _ in range(3):
                db.executescript("BEGIN; SELECT * FROM t")
                other.execute("INSERT INTO t VALUES(1)")
                print(one(db, "SELECT count(*) FROM t"), attempt(lambda: db.execute("INSERT INTO t VALUES(2)")))
                db.execute("ROLLBACK")
        """
        self.assertEqual(self.assert_as_on_a_file(code), "\n".join(f"{rows} database is locked" for rows in range(3)))

    def test_a_reader_that_was_expected_to_write_does_not_get_an_idle_writer_rolled_back(self):
        code = """
            db, other = connect(), connect(timeout=20)
            db.executescript("CREATE TABLE t(a); BEGIN; SELECT * FROM t")
            other.execute("INSERT INTO t VALUES(1)")
            print(attempt(lambda: db.execute("INSERT INTO t VALUES(2)")))
            db.execute("ROLLBACK")
            other.executescript("BEGIN; INSERT INTO t VALUES(3)")
            time.sleep(1.1)
            db.executescript("BEGIN; SELECT * FROM t; COMMIT")
            print(attempt(lambda: other.execute("COMMIT")))
        """
        address = free_address()
        with self.serve(self.folder / "node", address, "--new-cluster", LIBDQLITE_IDLE_TRANSACTION_TIMEOUT_MS="1000"):
            self.assertEqual(self.python(code, f"dqlite://{address}/app"), ("database is locked\nok", ""))
