"""PRAGMA dqlite_wait in SQLite programs."""

from programs.behaviour.support import Case


class Waits(Case):
    def test_a_wait_ends_with_a_commit_which_even_a_stale_reader_then_sees(self):
        code = """
            db = connect()
            db.execute("CREATE TABLE t(a)")
            known = one(db, "PRAGMA dqlite_wait('0 0')")
            print(one(db, f"PRAGMA dqlite_wait('{known} 20')") == known, one(db, "SELECT count(*) FROM t"))
            writer = elsewhere("INSERT INTO t VALUES(1)")
            print(one(db, f"PRAGMA dqlite_wait('{known} 600000')") != known, one(db, "SELECT count(*) FROM t"))
            print(writer.wait() == 0)
            print("expected 'POSITION MILLISECONDS'" in attempt(lambda: db.execute("PRAGMA dqlite_wait('soon')")))
            db.execute("BEGIN")
            print("within a transaction" in attempt(lambda: db.execute("PRAGMA dqlite_wait('0 0')")))
        """
        stub = self.stub(self.url + "?stale=600000\n")
        self.assertEqual(self.python(code, stub), ("True 0\nTrue 1\nTrue\nTrue\nTrue", ""))
