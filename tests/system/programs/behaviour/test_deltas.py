"""Pages that others have changed are updated in a program's cache."""

from programs.behaviour.support import Case


class Deltas(Case):
    def test_small_changes_of_many_pages_cost_no_request(self):
        code = """
            db, other = connect(), connect()
            db.executescript("CREATE TABLE t(a INTEGER PRIMARY KEY, b, c); WITH n(i) AS (SELECT 1 UNION ALL "
                             "SELECT i + 1 FROM n LIMIT 2000) INSERT INTO t SELECT i, 2, zeroblob(200) FROM n")
            reads = lambda: int(re.search(r"(\\d+) reads", one(db, "PRAGMA dqlite_status"))[1])
            one(db, "SELECT sum(b) FROM t")
            before = reads()
            other.executescript("".join(f"UPDATE t SET b = 3 WHERE a = {row};" for row in range(1, 2000, 40)))
            print(one(db, "SELECT sum(b) FROM t"), reads() - before)
        """
        self.assertEqual(self.python(code, self.stub()), ("4050 0", ""))

    def test_connections_that_write_in_turn_see_what_they_see_on_a_file(self):
        code = """
            import hashlib, random
            random.seed(1)
            all = [connect() for _ in range(4)]
            for db in all:
                db.execute("PRAGMA synchronous = OFF")
            db.executescript("PRAGMA auto_vacuum = INCREMENTAL; CREATE TABLE t(a INTEGER PRIMARY KEY, b); CREATE INDEX i ON t(b)")
            seen = hashlib.sha1()
            for step in range(200):
                key, value = random.randrange(60), random.randbytes(random.choice([5, 90, 900, 6000])).hex()
                write = f"REPLACE INTO t VALUES({key}, x'{value}')"
                random.choice(all).executescript(random.choice([write] * 12 + [
                    f"DELETE FROM t WHERE a % 9 = {key % 9}", f"BEGIN; {write}; ROLLBACK", f"PRAGMA user_version = {step}",
                    f"CREATE VIEW v{step} AS SELECT 1", "PRAGMA incremental_vacuum", "VACUUM",
                ]))
                db = random.choice(all)
                for sql in ["SELECT * FROM t", "SELECT name FROM sqlite_master", "PRAGMA user_version"]:
                    seen.update(repr(db.execute(sql).fetchall()).encode())
            print(*(one(db, "PRAGMA integrity_check") for db in all), seen.hexdigest())
        """
        self.assertRegex(self.assert_as_on_a_file(code), "^ok ok ok ok ")
