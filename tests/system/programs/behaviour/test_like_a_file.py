"""Locks, PRAGMAs and memory, as workers know them from a file in WAL mode."""

from programs.behaviour.support import Case


class LikeAFile(Case):
    def test_what_only_reads_neither_waits_for_a_writer_nor_keeps_one_out(self):
        code = """
            writer, read_only = connect(), f"file:{sys.argv[1]}?mode=ro"
            writer.executescript("PRAGMA journal_mode = WAL; CREATE TABLE t(a); CREATE INDEX i ON t(a); BEGIN IMMEDIATE")
            for sql in (
                "CREATE TABLE IF NOT EXISTS t(a)", "CREATE INDEX IF NOT EXISTS i ON t(a)", "DROP TABLE IF EXISTS none", "PRAGMA wal_checkpoint",
                f"VACUUM INTO '{sys.argv[1]}.copy'", "ATTACH '' AS local; CREATE TABLE local.c AS SELECT * FROM t; INSERT INTO c SELECT * FROM t",
            ):
                connect().executescript(sql)
            tenant = connect(f"{sys.argv[1]}.tenant", uri=True)
            tenant.executescript(f"ATTACH '{read_only}' AS common; BEGIN IMMEDIATE")
            writer.execute("COMMIT").execute("INSERT INTO t VALUES(1)")
            print(attempt(lambda: tenant.execute("DELETE FROM t")))
        """
        self.assertEqual(self.assert_as_on_a_file(code), "attempt to write a readonly database")

    def test_pragmas_name_their_columns(self):
        code = 'print(*(connect().execute("PRAGMA " + it).description[0][0] for it in ("locking_mode", "locking_mode = NORMAL")))\n'
        code += 'print(*(len(connect().execute("PRAGMA " + it).fetchall()) for it in ("mmap_size", "mmap_size = 65536")))'
        self.assertEqual(self.assert_as_on_a_file(code), "locking_mode locking_mode\n1 1")

    def test_a_program_without_memory_gets_an_error_and_goes_on(self):
        rows = "WITH RECURSIVE s(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM s LIMIT 4000) INSERT INTO t SELECT randomblob(3900) FROM s"
        self.python("connect().executescript(sys.argv[2])", self.stub(), f"CREATE TABLE t(a); {rows}")
        code = r"""
            import resource
            db = connect()
            used = int(re.search(r"VmData:\s*(\d+)", open("/proc/self/status").read())[1]) << 10
            resource.setrlimit(resource.RLIMIT_DATA, (used + (11 << 20),) * 2)
            try:
                db.execute(sys.argv[2]).fetchall()
            # Python reports SQLite's lack of memory after the first row as an internal error, also on a file.
            except (MemoryError, sqlite3.InternalError) as error:
                assert isinstance(error, MemoryError) or "cannot reset statement" in str(error), error
                print(one(db, "SELECT max(rowid) FROM t"))
        """
        # With a small cache, each request for pages is small, and dropping the cache frees little.
        for sql, kib in (rows, "65536"), ("UPDATE t SET a = zeroblob(3900)", "65536"), ("SELECT a FROM t", "65536"), ("SELECT a FROM t", "512"):
            self.assertEqual(self.python(code, self.stub(), sql, DQLITE_CACHE_KIB=kib), ("4000", ""))
