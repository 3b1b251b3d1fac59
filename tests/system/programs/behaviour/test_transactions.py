"""Transactions that last, cross a fork, or meet a planned change of the leader."""

import re
import sys

from harness import free_address, retry, until
from programs.behaviour.support import Case


class Forks(Case):
    def test_a_daemon_and_workers_go_on_with_the_connection_of_their_parent(self):
        code = """
            db = connect()
            db.executescript("CREATE TABLE t(a);" + "INSERT INTO t VALUES(1);" * 20)
            if os.fork():
                os._exit(0)
            # Not the inherited one: its socket stays open, and must not have the write lock.
            print(attempt(lambda: connect(timeout=20).execute("INSERT INTO t VALUES(1)")), flush=True)
            for _ in range(3):
                if not os.fork():
                    db.execute("INSERT INTO t VALUES(1)")
                    os._exit(0)
                os.wait()
                print(one(db, "SELECT count(*) FROM t"), flush=True)
        """
        self.assertEqual(self.python(code, self.stub())[0].split(), ["ok", "22", "23", "24"])

    def test_a_transaction_stays_with_the_parent(self):
        code = """
            db = connect()
            db.executescript("CREATE TABLE t(a); BEGIN; INSERT INTO t VALUES(1)")
            if not os.fork():
                print(attempt(lambda: db.execute("COMMIT")), one(db, "PRAGMA dqlite_status"), flush=True)
                print(one(db, "SELECT count(*) FROM t"), flush=True)
                os._exit(0)
            os.wait()
            db.execute("COMMIT")
            print(one(db, "SELECT count(*) FROM t"))
        """
        self.assertRegex(self.python(code, self.stub())[0], "^disk I/O error .*forked.*\n0\n1$")


class LostCommits(Case):
    """The node restarts while a transaction is open, and another client writes."""

    CODE = """
        def code(work):
            try:
                work()
                return 0
            except sqlite3.Error as error:
                return getattr(error, "sqlite_errorcode", None)
    """

    def setUp(self):
        super().setUp()
        if sys.version_info < (3, 11):
            self.skipTest("blobs and error codes need Python 3.11")
        self.second_address = free_address()
        self.second = self.serve(self.folder / "node", self.second_address, "--new-cluster")

    def lose(self, code, *databases):
        """The program is interrupted where it prints an empty line and reads one."""
        program = self.start_python(self.CODE + code, *(f"dqlite://{self.second_address}/{name}" for name in databases))
        self.assertEqual(program.stdout.readline(), "\n")
        self.second.kill()
        self.serve(self.folder / "node", self.second_address)
        for name in databases:
            self.python("connect().execute('CREATE TABLE rival(a)')", f"dqlite://{self.second_address}/{name}")
        return self.finish(program)

    def test_half_a_commit_is_in_doubt(self):
        code = f"""
        db = connect({self.stub()!r})
        db.execute("ATTACH ? AS other", sys.argv[1:])
        db.executescript("BEGIN IMMEDIATE; CREATE TABLE main.t(a); CREATE TABLE other.u(a)")
        print(flush=True)
        sys.stdin.read()
        print(code(db.commit), *("in doubt" in one(db, f"PRAGMA {{it}}.dqlite_status") for it in ("main", "other")))
        print(one(db, "PRAGMA dqlite_last_code"), one(db, "SELECT count(*) FROM t"), "in doubt" in one(db, "PRAGMA dqlite_status"))
        """
        self.assertEqual(self.lose(code, "other")[0], "7690 True True\n7690 0 False")

    def test_a_failure_that_the_binding_discards_fails_the_next_statement_once(self):
        code = """
        returning, blob, asking, explicit = all = [connect(name) for name in sys.argv[1:]]
        for db in all:
            db.execute("CREATE TABLE t AS SELECT CAST('old' AS BLOB) AS a")
        explicit.execute("BEGIN")
        handles = [db.execute("UPDATE t SET a = 'new' RETURNING a") for db in (returning, asking, explicit)]
        handles.append(blob.blobopen("t", "a", 1))
        handles[-1].write(b"new")
        print(flush=True)
        sys.stdin.read()
        for handle in handles:
            code(handle.close)
        print(code(explicit.commit), one(asking, "PRAGMA dqlite_last_code = keep"), one(asking, "PRAGMA dqlite_last_code = keep"))
        for db in all:
            print(code(lambda: db.execute("DELETE FROM t")), one(db, "SELECT count(*) FROM t"))
        print(one(returning, "PRAGMA dqlite_status"))
        """
        out, err = self.lose(code, "returning", "blob", "asking", "explicit")
        *codes, status = out.splitlines()
        self.assertEqual(codes, ["516 517 517", "1034 1", "1034 1", "0 0", "0 0"])
        self.assertRegex(status, "this statement has not run.*another program has written since")
        self.assertEqual(re.findall(r'"(\w+)": a write with RETURNING or to a blob has failed', err), ["returning", "asking", "blob"])


class LongStatements(Case):
    def test_a_statement_that_works_is_not_rolled_back_as_idle(self):
        code = """
            db = connect()
            db.executescript("CREATE TABLE t(a); INSERT INTO t VALUES(1)")
            others = []
            def convert(value):
                others.append(elsewhere("INSERT INTO t VALUES(10)"))
                time.sleep(4)
                return -value
            db.create_function("convert", 1, convert)
            db.executescript(sys.argv[2])
            others[0].wait()
            print(one(db, "SELECT sum(a) FROM t"))
        """
        address, update = free_address(), "UPDATE t SET a = convert(a)"
        with self.serve(self.folder / "node", address, "--new-cluster", LIBDQLITE_IDLE_TRANSACTION_TIMEOUT_MS="2500"):
            scripts = enumerate([update, f"BEGIN; {update}; COMMIT"])
            programs = [self.start_python(code, f"dqlite://{address}/{at}", script) for at, script in scripts]
            self.assertEqual([self.finish(program) for program in programs], [("9", "")] * 2)


class Handovers(Case):
    WORKER = """
        db, done = connect(timeout=50), 0
        db.execute("PRAGMA cache_size=2")
        while not os.path.exists("stop"):
            db.executescript(sys.argv[2])
            done += 1
        print(done)
    """

    def test_programs_notice_no_handover_rolling_restart_or_removal_of_the_leader(self):
        cluster = self.cluster
        cluster.grow(2, "--pages", "write")
        cluster.wait_until_healthy()
        servers = cluster.servers()

        def rows():
            return cluster.query("SELECT count(DISTINCT a), count(*) FROM t")[0]

        def wait_for_writes():
            before = retry("the rows", rows)[1]
            until("more rows", lambda: any(it.poll() is not None for it in programs) or (found := rows())[0] == 4 and found[1] > before)

        stub = self.stub(f"dqlite://{servers}/app")
        self.python("connect().executescript('CREATE TABLE t(a); CREATE TABLE u AS SELECT zeroblob(200000) AS b')", stub)
        scripts = [
            "INSERT INTO t VALUES(0)",
            "INSERT INTO t VALUES(1)",
            "BEGIN IMMEDIATE; SELECT count(*) FROM t; INSERT INTO t VALUES(2); COMMIT",
            "BEGIN; INSERT INTO t VALUES(3); SELECT b FROM u; COMMIT",
            "SELECT b FROM u",
        ]
        programs = [self.start_python(self.WORKER, stub, script, DQLITE_CACHE_KIB="40", DQLITE_TRACE="1") for script in scripts]
        for at in [2, 3, 1]:
            wait_for_writes()
            cluster.program.run("transfer", "--servers", servers, cluster[at].address)
        for _ in range(2):
            wait_for_writes()
            cluster.restart(cluster.leader())
            cluster.wait_until_healthy()
        wait_for_writes()
        cluster.program.require("remove", "--servers", servers, cluster.leader().address)
        wait_for_writes()
        (self.folder / "stop").touch()
        done = [int(self.finish(program)[0]) for program in programs]
        self.assertEqual(retry("the rows", rows), [4, sum(done[:4])])
