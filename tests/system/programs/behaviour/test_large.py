"""Transactions that do not stay in the program's memory. Most tests lower that limit to a few pages."""

import errno
import os
from contextlib import closing

import pytest
from harness.disk import Disk
from programs.behaviour.support import Case

TINY = {"DQLITE_TEST_OVERFLOW_BYTES": "20000"}
HELPERS = """
            def fill(db, rows):
                db.execute(f"WITH s(i) AS (VALUES (1) UNION ALL SELECT i + 1 FROM s LIMIT {rows}) INSERT INTO t SELECT i, printf('%03000d', i) FROM s")
            def state(db):
                return *db.execute("SELECT count(*), total(n), total(body) FROM t").fetchone(), one(db, "PRAGMA integrity_check")
            def temporary_files():
                paths = [it.path for it in os.scandir("/proc/self/fd") if it.is_file()]
                return sum(os.readlink(it).startswith(os.environ["SQLITE_TMPDIR"]) for it in paths if os.path.exists(it))
            db = connect()
"""


class Large(Case):
    def test_savepoints_rollbacks_and_vacuums_work_as_on_a_file(self):
        code = """
            import hashlib, random
            db.executescript(f"PRAGMA auto_vacuum = {sys.argv[2]}; PRAGMA cache_size = 5; CREATE TABLE t(n, body)")
            chance = random.Random(sys.argv[2])
            for _ in range(6):
                db.execute("BEGIN").execute("SAVEPOINT s")
                for _ in range(8):
                    fill(db, chance.randrange(40))
                    db.execute(chance.choice([
                        "SAVEPOINT s", "ROLLBACK TO s", "UPDATE t SET n = n + 1, body = body || '1'", "DELETE FROM t WHERE n % 3",
                        "CREATE INDEX IF NOT EXISTS i ON t(body)", "DROP INDEX IF EXISTS i", "PRAGMA incremental_vacuum",
                    ])).fetchall()
                    attempt(lambda: db.execute("UPDATE t SET n = abs(iif(rowid < 30, n + 1, 1 << 63))"))
                [db.execute(it) for it in chance.choice([["COMMIT"], ["COMMIT", "VACUUM"], ["ROLLBACK"]])]
                for it in db, connect():
                    rows = it.execute("SELECT * FROM t ORDER BY n, body").fetchall()
                    print(len(rows), hashlib.sha1(repr(rows).encode()).hexdigest(), one(it, "PRAGMA integrity_check"), one(it, "PRAGMA page_count"))
        """
        for mode in "none", "full", "incremental":
            expected = self.python(HELPERS + code, f"{mode}.db", mode)
            self.assertEqual(self.python(HELPERS + code, self.stub(f"{self.url}-{mode}\n", mode), mode, **TINY), expected)

    def test_a_restore_with_another_page_size_is_converted(self):
        code = """
            source = connect(":memory:")
            source.executescript("PRAGMA page_size = 1024; CREATE TABLE t(n, body)")
            fill(source, 100)
            source.backup(db)
            print(state(connect()) == state(source))
        """
        self.assertEqual(self.python(HELPERS + code, self.stub(), **TINY)[0], "True")

    @pytest.mark.full
    def test_memory_does_not_grow_with_the_transaction_and_its_end_frees_the_files(self):
        code = r"""
            def peak_mib():
                return int(re.search(r"VmHWM:\s*(\d+)", open("/proc/self/status").read())[1]) >> 10
            db.execute("CREATE TABLE t(n, body)")
            before = peak_mib()
            fill(db, 6000)
            for end in "ROLLBACK", "COMMIT":
                db.execute("BEGIN").execute("UPDATE t SET n = 1")
                during = temporary_files()
                db.execute(end)
                print(during, temporary_files(), *state(db))
            print(peak_mib() - before < 16)
        """
        limits = {"DQLITE_TEST_OVERFLOW_BYTES": "500000", "DQLITE_CACHE_KIB": "1024", "SQLITE_TMPDIR": str(self.folder)}
        output = "2 0 6000 18003000.0 18003000.0 ok\n2 0 6000 6000.0 18003000.0 ok\nTrue"
        self.assertEqual(self.python(HELPERS + code, self.stub(), **limits), (output, ""))

    def test_a_full_temporary_disk_fails_the_statement_with_its_reason(self):
        disk = self.enter(closing(Disk(self.folder / "disk", 1, "tmpfs")))
        self.python(HELPERS + '            db.execute("CREATE TABLE t(n, body)"), fill(db, 400)', self.stub())
        code = """
            db.execute("PRAGMA temp_store = MEMORY").execute("PRAGMA cache_size = " + sys.argv[3])
            before = state(db)
            print(attempt(lambda: db.execute(sys.argv[2])), one(db, "PRAGMA dqlite_last_code"), "SQLITE_TMPDIR" in one(db, "PRAGMA dqlite_status"))
            print(state(db) == state(connect()) == before, temporary_files())
            db.execute("UPDATE t SET n = n + 1 WHERE rowid < 50")
        """
        # The journal fills the disk, the pages do so at the commit, and they do so earlier.
        for sql, cache in ("UPDATE t SET n = 0", "9999"), ("INSERT INTO t SELECT * FROM t", "9999"), ("INSERT INTO t SELECT * FROM t", "5"):
            output, log = self.python(HELPERS + code, self.stub(), sql, cache, SQLITE_TMPDIR=str(disk.path), **TINY)
            self.assertEqual(output, "database or disk is full 13 True\nTrue 0")
            self.assertIn(f"temporary file in {disk.path}: {os.strerror(errno.ENOSPC)}", log)

    def test_a_forked_child_that_rolls_back_leaves_its_parents_transaction_alone(self):
        code = """
            db.executescript("PRAGMA cache_size = 5; CREATE TABLE t(n, body)")
            fill(db, 100)
            db.execute("BEGIN").execute("UPDATE t SET n = 1")
            if not os.fork():
                attempt(db.rollback), db.close(), os._exit(0)
            os.wait()
            db.execute("COMMIT")
            print(*state(connect()))
        """
        self.assertEqual(self.python(HELPERS + code, self.stub(), PYTHONWARNINGS="ignore", **TINY)[0], "100 100.0 5050.0 ok")

    def test_large_statements_among_those_that_share_commits(self):
        code = """
            from concurrent.futures import ThreadPoolExecutor
            db.execute("CREATE TABLE t(n, body)")
            def write(thread):
                own = connect(timeout=100)
                for step in range(24):
                    own.execute("INSERT INTO t SELECT count(*), zeroblob(?) FROM t", [100_000 if step % 6 == thread else 10])
            list(ThreadPoolExecutor(6).map(write, range(6)))
            print(*state(db), one(db, "SELECT count(*) FROM t WHERE n != rowid - 1"))
        """
        self.assertEqual(self.python(HELPERS + code, self.stub(f"{self.url}?provisional\n"), **TINY), ("144 10296.0 0.0 ok 0", ""))
