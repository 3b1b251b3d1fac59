"""PRAGMAs and URI parameters."""

from harness import free_address, retry
from programs.behaviour.support import Case


class Lockless(Case):
    def test_immutable_and_nolock_see_what_was_committed_before_they_open(self):
        code = """
            elsewhere("CREATE TABLE t(a)").wait()
            for option in ["immutable=1", "nolock=1"] * 2:
                elsewhere("INSERT INTO t VALUES(zeroblob(100000))").wait()
                db = connect(f"file:{sys.argv[1]}?{option}", uri=True)
                print(one(db, "SELECT count(a || '') FROM t"))
                db.close()
        """
        self.assertEqual(self.assert_as_on_a_file(code).split(), list("1234"))

    def test_nolock_takes_turns_with_other_writers(self):
        code = """
            db, other = connect(f"file:{sys.argv[1]}?nolock=1", uri=True), connect()
            other.execute("CREATE TABLE t(a)")
            db.execute("PRAGMA cache_size=5")
            for _ in range(3):
                db.execute("INSERT INTO t VALUES(1)")
                db.executescript("BEGIN; INSERT INTO t VALUES(zeroblob(500000)); ROLLBACK")
                other.execute("INSERT INTO t VALUES(2)")
                print(one(db, "SELECT sum(a) FROM t"), one(other, "PRAGMA integrity_check"))
        """
        self.assertEqual(self.assert_as_on_a_file(code), "3 ok\n6 ok\n9 ok")


class Exclusive(Case):
    START = """
        def start():
            db = connect(timeout=0.01)
            print(one(db, "PRAGMA locking_mode=EXCLUSIVE"), attempt(lambda: db.executescript(
                "CREATE TABLE IF NOT EXISTS t(a); INSERT INTO t VALUES(1); INSERT INTO t VALUES(2)")))
            return db
        first = start()
    """

    def test_a_second_instance_is_kept_out_until_the_first_lets_go(self):
        code = """
        start().close()
        first.close()
        first = start()
        first.executescript("PRAGMA locking_mode=NORMAL; SELECT * FROM t")
        print(one(start(), "SELECT count(*) FROM t"))
        """
        expected = "exclusive ok\nexclusive database is locked\nexclusive ok\nexclusive ok\n6"
        self.assertEqual(self.assert_as_on_a_file(self.START + code), expected)

    def test_a_second_instance_cannot_read_either_but_readers_share(self):
        code = """
        def reader():
            db = connect(timeout=0.01)
            print(attempt(lambda: db.executescript("PRAGMA locking_mode=EXCLUSIVE; SELECT * FROM t")))
            return db
        reader()
        first.close()
        both = reader(), reader()
        """
        self.assertEqual(self.assert_as_on_a_file(self.START + code), "exclusive ok\ndatabase is locked\nok\nok")

    def test_the_write_of_a_normal_connection_fails_the_next_transaction_with_the_reason(self):
        code = """
        reader = connect()
        for db, sql in [(first, "INSERT INTO t VALUES(100)"), (first, "SELECT * FROM t"), (reader, "SELECT * FROM t")]:
            db.executescript("PRAGMA locking_mode=EXCLUSIVE; SELECT * FROM t")
            connect().execute("INSERT INTO t VALUES(3)")
            print(attempt(lambda: db.execute(sql)), "EXCLUSIVE" in one(db, "PRAGMA dqlite_status"), one(db, "SELECT sum(a) FROM t"))
            db.execute("PRAGMA locking_mode=NORMAL")
        """
        out, err = self.python(self.START + code, self.stub())
        self.assertEqual(out.splitlines(), ["exclusive ok", *(f"disk I/O error True {total}" for total in [6, 9, 12])])
        self.assertEqual(err.count("locking_mode=EXCLUSIVE"), 3)

    def test_a_new_leader_is_no_error_and_hides_no_write(self):
        code = """
        for _ in range(2):
            print(flush=True)
            input()
            print(attempt(lambda: first.execute("SELECT * FROM t")), end=" ")
        """
        address, directory = free_address(), self.folder / "node"
        node = self.enter(self.serve(directory, address, "--new-cluster"))
        program = self.start_python(self.START + code, f"dqlite://{address}/app")
        said = [program.stdout.readline()]
        for sql in ["BEGIN; COMMIT", "INSERT INTO t VALUES(3)"]:
            said.append(program.stdout.readline())
            node.stop()
            node = self.enter(self.serve(directory, address))
            retry("the leader", lambda: node.open("app").execute(sql))  # noqa: B023
            print(file=program.stdin, flush=True)
        self.assertEqual([line.strip() for line in [*said, self.finish(program)[0]]], ["exclusive ok", "", "ok", "disk I/O error"])


class Layout(Case):
    def test_auto_vacuum_is_switched_on_in_a_new_database_only(self):
        code = """
            db = connect()
            db.execute("SELECT * FROM sqlite_master")
            db.execute(f"PRAGMA auto_vacuum={sys.argv[2]}")
            print(one(db, "PRAGMA auto_vacuum"), one(connect(), "PRAGMA auto_vacuum"))
            db.executescript("CREATE TABLE t(a); INSERT INTO t VALUES(zeroblob(200000)); DELETE FROM t")
            db.execute("PRAGMA auto_vacuum=1")
            print(*(one(db, "PRAGMA " + name) for name in ["auto_vacuum", "page_count", "integrity_check"]))
        """
        for mode in ["FULL", "2", "none"]:
            self.setUp()
            self.assert_as_on_a_file(code, mode)
            self.client().execute("INSERT INTO t VALUES(zeroblob(100000))")
            self.assertEqual(self.client().query("PRAGMA integrity_check"), [["ok"]])

    def test_another_page_size_is_ignored_with_a_notice_and_vacuum_works(self):
        code = """
            db = connect()
            db.executescript("CREATE TABLE t(a); PRAGMA page_size=8192; INSERT INTO t VALUES(1); VACUUM")
            print(one(db, "PRAGMA page_size"), one(db, "PRAGMA dqlite_status"))
        """
        out, err = self.python(code, self.stub())
        self.assertRegex(out, "^4096 .*page size 8192")
        self.assertIn("page size 8192", err)

    def make_source(self, name, *settings):
        content = """
            CREATE TABLE t(a UNIQUE, b); CREATE TABLE w(k PRIMARY KEY, v) WITHOUT ROWID;
            INSERT INTO t SELECT value, randomblob(value * value % 9000) FROM generate_series(1, 60);
            INSERT INTO w SELECT hex(b), a FROM t; DELETE FROM t WHERE a % 3 = 0
        """
        self.finish(self.start("sqlite3", name, "PRAGMA synchronous=OFF", *settings, content))

    def test_a_restore_of_other_pages_is_converted_with_a_notice(self):
        layouts = {
            "page size of 512 with 0": ["PRAGMA page_size=512", "PRAGMA auto_vacuum=2"],
            "page size of 65536 with 0": ["PRAGMA page_size=65536", "PRAGMA journal_mode=WAL"],
            "page size of 4096 with 8 reserved bytes": [".filectrl reserve_bytes 8"],
            "page size of 1024 with 32 reserved bytes": ["PRAGMA page_size=1024", ".filectrl reserve_bytes 32"],
        }
        for name, settings in layouts.items():
            self.make_source(name, *settings)
        code = """
            db, other = connect(), connect()
            db.executescript("CREATE TABLE old AS SELECT zeroblob(300000); PRAGMA cache_size=5")
            for name in sys.argv[2:]:
                other.execute("SELECT * FROM sqlite_master").fetchall()
                source = connect(name)
                source.backup(db, pages=50, sleep=0)
                content = lambda it: [it.execute(sql).fetchall() for sql in ["SELECT rowid, * FROM t", "SELECT * FROM w", "PRAGMA auto_vacuum"]]
                print(content(db) == content(source) == content(other), one(db, "PRAGMA page_size"), name in one(db, "PRAGMA dqlite_status"))
                db.execute("INSERT INTO t VALUES(0, zeroblob(9000))")
                print(one(other, "PRAGMA integrity_check"))
        """
        out, err = self.python(code, self.stub(), *layouts)
        self.assertEqual(out.splitlines(), ["True 4096 True", "ok"] * len(layouts))
        self.assertRegex(err, ".*\n.*".join(layouts))
        self.assertEqual(self.client().query("PRAGMA integrity_check"), [["ok"]])

    def test_a_restore_of_an_empty_file_with_larger_pages_empties_the_database(self):
        code = """
            db, source = connect(), connect(":memory:")
            db.execute("CREATE TABLE old AS SELECT zeroblob(300000)")
            source.execute("PRAGMA page_size=16384")
            source.backup(db)
            print(one(db, "SELECT count(*) FROM sqlite_master"), one(db, "PRAGMA integrity_check"))
        """
        self.assertEqual(self.assert_as_on_a_file(code), "0 ok")

    def test_a_stub_beside_a_main_database_in_memory_stays_current_if_the_locking_mode_names_its_schema(self):
        code = """
            db, writer = connect(":memory:"), connect()
            writer.execute("CREATE TABLE t(a)")
            db.execute("ATTACH ? AS stub", sys.argv[1:])
            db.execute("PRAGMA main.locking_mode=EXCLUSIVE")
            for _ in range(2):
                writer.execute("INSERT INTO t VALUES (1)")
                print(one(db, "SELECT count(*) FROM t"))
        """
        self.assertEqual(self.python(code, self.stub())[0], "1\n2")

    def test_a_connection_that_keeps_its_lock_mixes_no_converted_pages_with_its_own(self):
        self.make_source("old", ".filectrl reserve_bytes 8")
        commands = [f"ATTACH '{self.stub()}' AS s", "PRAGMA locking_mode=EXCLUSIVE", "PRAGMA s.cache_size=5", ".restore s old", "SELECT sum(length(v)) FROM w"]
        out, err = self.start(self.launcher, "sqlite3", ":memory:", *commands, DQLITE_TRACE="1").communicate()
        self.assertEqual(out, "exclusive\n")
        self.assertIn("reopen the database", err)
        self.assertEqual(self.client().query("SELECT count(*) FROM w"), [[60]])

    def test_a_vacuum_drops_reserved_bytes_and_refuses_the_page_size_of_another_database(self):
        commands = ["CREATE TABLE t AS SELECT zeroblob(50000) AS a;"]
        for wish in ["PRAGMA temp.page_size=16384;", "PRAGMA temp.page_size=512;", "PRAGMA page_size=4096;\n.filectrl reserve_bytes 8"]:
            commands += [wish, "VACUUM;", "INSERT INTO t SELECT * FROM t;", "SELECT * FROM pragma_integrity_check, pragma_page_size;"]
        out, err = self.start(self.launcher, "sqlite3", self.stub()).communicate("\n".join([*commands, "SELECT count(*) FROM t;"]))
        self.assertEqual((out.count("ok|4096"), out.split()[-1], err.count("disk I/O error")), (3, "8", 2), out + err)
        self.assertRegex(err, "(?s)size of 4096, found 16384.*size of 4096, found 512.*is converted .* 8 reserved bytes")

    def test_a_restore_that_cannot_be_converted_is_refused_with_the_reason_and_changes_nothing(self):
        self.client().execute("CREATE TABLE kept(a)")
        code = """
            db = connect()
            for size in [1024, 8192]:
                with open(f"{size}.old", "r+b") as file:
                    file.seek(size)
                    file.write(b"damaged")
                print(attempt(lambda: connect(f"{size}.old").backup(db)), one(db, "PRAGMA dqlite_status"))
                print(one(db, "SELECT name FROM sqlite_master"), attempt(lambda: db.execute("INSERT INTO kept VALUES(1)")))
        """
        for size in [1024, 8192]:
            self.make_source(f"{size}.old", f"PRAGMA page_size={size}")
        out, err = self.python(code, self.stub())
        self.assertRegex(out, "^disk I/O error .*page size of 1024.*page 2.*\nkept ok\ndisk I/O error .*page size of 8192.*\nkept ok$")
        self.assertRegex(err, "cannot be converted from a page size of 1024")

    def test_the_journal_mode_is_remembered_and_reaches_attached_files(self):
        code = """
            db = connect()
            db.execute('ATTACH ? AS "a""b"', [sys.argv[1] + ".side"])
            db.executescript('CREATE TABLE "a""b".t(a); CREATE TABLE u(a)')
            for mode in ["WAL", "TRUNCATE", "xyz", "pers", "memory", "wal", "delete"]:
                print(*(one(db, f"PRAGMA {it}") for it in [f"journal_mode={mode}", "journal_mode", '"a""b".journal_mode']))
                db.executescript("BEGIN; INSERT INTO t VALUES(1); INSERT INTO u VALUES(1); COMMIT")
                db.executescript("PRAGMA cache_size=5; BEGIN; INSERT INTO u VALUES(zeroblob(500000)); ROLLBACK")
                print(one(db, "SELECT count(*) FROM u"))
        """
        self.assert_as_on_a_file(code)
