"""Provisional writes of several threads, which share the write lock and their commits."""

import textwrap

from harness import free_address, until
from programs.behaviour.support import Case
from programs.behaviour.test_speed import Relay

THREADS = """
import threading
from concurrent.futures import ThreadPoolExecutor
def in_threads(work, count=8):
    ready = threading.Barrier(count)
    def run(thread):
        db = connect(timeout=100)
        db.execute("PRAGMA synchronous = OFF")
        ready.wait()
        return work(db, thread)
    with ThreadPoolExecutor(count) as pool:
        return list(pool.map(run, range(count)))
main = connect(timeout=100)
"""


def threaded(code):
    return THREADS + textwrap.dedent(code)


class GroupCommit(Case):
    def setUp(self):
        super().setUp()
        self.url += "?provisional"

    def test_concurrent_statements_share_round_trips_and_run_once(self):
        code = threaded("""
            main.executescript("DROP TABLE IF EXISTS t; CREATE TABLE t(a)")
            calls = []
            def work(db, thread):
                db.create_function("note", 0, lambda: calls.append(1))
                db.executescript("INSERT INTO t VALUES(note());" * 40)
            in_threads(work)
            print(len(calls), one(main, "SELECT count(*) FROM t"))
        """)
        address, bind = free_address(), free_address()
        relay = Relay(address, bind)
        self.addCleanup(relay.close)

        def takes_few():
            before = relay.round_trips
            self.assertEqual(self.python(code, f"dqlite://{address}/app?provisional"), ("320 320", ""))
            return relay.round_trips - before < 640

        with self.serve(self.folder / "node", address, "--new-cluster", "--bind", bind):
            until("under two round trips for each write", takes_few)

    def test_any_mix_of_statements_ends_as_on_a_file(self):
        code = threaded("""
            main.executescript("PRAGMA auto_vacuum = FULL; CREATE TABLE t(a UNIQUE); CREATE TABLE blobs(a, b); CREATE TABLE n AS SELECT 0 n")
            def work(db, thread):
                db.execute("CREATE TEMP TABLE copy(a)")
                won = 0
                for step in range(10):
                    won += attempt(lambda: db.execute("INSERT INTO t VALUES(?)", (step,))) == "ok"
                    won += db.execute("INSERT OR IGNORE INTO t VALUES(?)", (-1 - step,)).rowcount
                    db.execute("INSERT INTO blobs VALUES(?, zeroblob(?))", (thread, 1_200_000 if step == 4 * thread else 9000))
                    assert one(db, f"SELECT count(*) FROM blobs WHERE a = {thread}") == 1
                    db.execute("INSERT INTO copy SELECT a FROM blobs WHERE a = ?", (thread,))
                    db.execute("DELETE FROM blobs WHERE a = ?", (thread,))
                    db.execute("UPDATE n SET n = n + 1")
                    if step == thread:
                        db.executescript(f"BEGIN IMMEDIATE; CREATE INDEX i{step} ON n(n); UPDATE n SET n = n + 1; COMMIT")
                assert one(db, "SELECT count(*) FROM copy") == 10
                return won
            print(sum(in_threads(work)), one(main, "SELECT n FROM n"), one(main, "PRAGMA integrity_check"))
        """)
        self.assertEqual(self.assert_as_on_a_file(code), "20 88 ok")

    def test_a_statement_may_wait_for_those_before_it(self):
        code = threaded("""
            main.execute("CREATE TABLE t(a)")
            returned = []
            def work(db, thread):
                reader = connect()
                def wait(done):
                    for earlier in returned:
                        earlier.wait()
                    returned.append(done)
                    return one(reader, "SELECT count(*) FROM t")
                for _ in range(4):
                    done = threading.Event()
                    db.create_function("wait", 0, lambda: wait(done))
                    db.execute("INSERT INTO t VALUES(wait())")
                    done.set()
            in_threads(work)
            print(one(main, "SELECT sum(a = rowid - 1) FROM t"))
        """)
        self.assertEqual(self.python(code, self.stub()), ("32", ""))

    def test_a_query_that_a_statement_has_begun_reads_on_after_its_commit(self):
        code = threaded("""
            main.executescript("CREATE TABLE t(a); CREATE TABLE wide(a);" + "INSERT INTO wide VALUES(zeroblob(3000));" * 9)
            def work(db, thread):
                queries, rows = [], 0
                db.create_function("query", 0, lambda: queries.append(db.execute("SELECT a FROM wide")))
                for _ in range(10):
                    db.execute("INSERT INTO t VALUES(query())")
                    rows += len(queries.pop().fetchall())
                return rows
            print(sum(in_threads(work)), one(main, "SELECT count(*) FROM t"))
        """)
        self.assertEqual(self.python(code, self.stub()), ("720 80", ""))

    def test_another_process_writes_between_the_groups(self):
        code = threaded("""
            main.execute("CREATE TABLE t AS SELECT 0 ours, 0 theirs")
            other = elsewhere("UPDATE t SET theirs = theirs + 1;" * 20)
            def work(db, thread):
                count = 0
                while db.execute("UPDATE t SET ours = ours + 1 WHERE theirs < 20").rowcount:
                    count += 1
                return count
            print(sum(in_threads(work)) - one(main, "SELECT ours FROM t"), other.wait())
        """)
        self.assertEqual(self.python(code, self.stub()), ("0 0", ""))

    def test_threads_are_refused_while_a_transaction_has_the_lock(self):
        code = threaded("""
            main.executescript("CREATE TABLE t(a); BEGIN IMMEDIATE")
            print(*set(in_threads(lambda db, _: attempt(lambda: db.executescript("PRAGMA busy_timeout = 5; INSERT INTO t VALUES(1)")))))
        """)
        self.assertEqual(self.assert_as_on_a_file(code), "database is locked")

    def test_a_database_is_deleted_between_the_transactions_of_others(self):
        code = threaded("""
            def work(db, thread):
                for step in range(6):
                    if step == thread:
                        db.executescript("BEGIN IMMEDIATE; PRAGMA delete_database; COMMIT")
                    db.executescript("BEGIN IMMEDIATE; CREATE TABLE IF NOT EXISTS t(a); INSERT INTO t VALUES(1); COMMIT")
            in_threads(work, 4)
            print(3 <= one(main, "SELECT count(*) FROM t") <= 18, one(main, "PRAGMA integrity_check"))
        """)
        self.assertEqual(self.python(code, self.stub()), ("True ok", ""))
