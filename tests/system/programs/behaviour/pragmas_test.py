"""PRAGMAs and URI parameters."""

from support import Case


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

    def test_the_write_of_a_normal_connection_is_seen_and_reported(self):
        code = """
        connect().execute("INSERT INTO t VALUES(3)")
        print(one(first, "SELECT sum(a) FROM t"))
        """
        out, err = self.python(self.START + code, self.stub())
        self.assertEqual(out, "exclusive ok\n6")
        self.assertIn("locking_mode=EXCLUSIVE", err)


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

    def test_a_restore_of_other_pages_is_refused_with_the_reason_and_changes_nothing(self):
        self.client().execute("CREATE TABLE kept(a)")
        code = """
            db = connect()
            print(attempt(lambda: connect(sys.argv[2]).backup(db)), one(db, "PRAGMA dqlite_status"))
            print(one(db, "SELECT name FROM sqlite_master"), attempt(lambda: db.execute("INSERT INTO kept VALUES(1)")))
        """
        for at, (setting, reason) in enumerate(
            [
                ("PRAGMA page_size=1024", "page size of 4096 expected.* found 1024"),
                ("PRAGMA page_size=65536", "page size of 4096 expected.* found 65536"),
                (".filectrl reserve_bytes 8", "reserved bytes per page .* found 8"),
            ]
        ):
            self.finish(self.start("sqlite3", f"{at}.old", setting, "CREATE TABLE t(a); VACUUM"))
            out, err = self.python(code, self.stub(), f"{at}.old")
            self.assertRegex(out, f"^disk I/O error .*{reason}.*\nkept ok$")
            self.assertRegex(err, reason)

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
