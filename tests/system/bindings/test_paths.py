"""Which database a path opens; listing and deleting databases."""

import re

from harness import free_address


def test_the_file_name_decides_which_database_a_path_opens(python, dist):
    program = """
        from datetime import timedelta
        first, second = (Node(str(n), address=sys.argv[n], join=sys.argv[1:n]) for n in (1, 2))
        paths = [first.database("My app"), first.database("My app", mode="ro", wait=1, connect=timedelta(minutes=1))]
        run(paths[0], "CREATE TABLE t AS SELECT 1")
        writable, read_only = (f"2/dqlite-embed/{os.path.basename(path)}" for path in paths)
        run(writable, "INSERT INTO t VALUES (2)")
        os.remove(writable)
        assert run(paths[0], "SELECT * FROM t") == run(read_only, "SELECT * FROM t") == run(writable, "SELECT * FROM t") == [1, 2]
        assert "readonly" in str(failure(run, read_only, "DELETE FROM t"))
        for copy in paths[0] + ".trial", first.database("tenant"):
            shutil.copy(paths[0], copy)
            failure(run, copy, "DELETE FROM t")
        failure(run, "2/dqlite-embed/app.0123456789abcdef.db", "CREATE TABLE t (a)")

        shell = Agent("env", f"LD_PRELOAD={sys.argv[3]}")
        assert shell(f"run({writable!r}, 'INSERT INTO t VALUES (3)', 'SELECT * FROM t')") == [1, 2, 3]
    """
    assert "a copy of the stub" in python(program, free_address(), free_address(), dist / "libdqlitevfs.so").stderr


def test_a_copy_to_a_new_name_in_the_folder_is_refused_and_leaves_nothing(python):
    done = python("""
        node = Node("data")
        path = "data/dqlite-embed/{}.db".format
        run(path("configured"), "CREATE TABLE t AS SELECT 7", "VACUUM INTO 'file.db'")
        failure(run, path("configured"), f"VACUUM INTO '{path('vacuumed')}'")
        os.remove(path("configured"))
        run(path("configured"), "VACUUM INTO 'second.db'")
        run(path("attaching"), f"ATTACH '{path('attached')}' AS a", "BEGIN IMMEDIATE", "CREATE TABLE a.t (a)", "COMMIT")
        source = sqlite3.connect(path("configured"))
        for _ in range(2):
            with closing(sqlite3.connect(path("copied"))) as target:
                failure(source.backup, target)
                failure(source.backup, target)
        assert not re.search("copied|vacuumed", str([os.listdir("data/dqlite-embed"), node.databases()]))
        for target in node.database("copied"), "other.db":
            source.backup(sqlite3.connect(target))
        for target in path("copied"), "file.db", "other.db":
            assert run(target, "SELECT * FROM t") == [7]
    """)
    assert re.findall(r"(\w+)\.db would not be a backup", done.stderr) == ["vacuumed", *["copied"] * 4]


def test_a_copy_to_a_name_that_was_only_opened_before_is_refused_until_the_node_is_asked_for_it(python):
    done = python("""
        node = Node("data")
        path = "data/dqlite-embed/{}.db".format
        run("source.db", "CREATE TABLE t AS SELECT 7")
        source = sqlite3.connect("source.db")
        for name in "backup", "tenant":
            run(path(name), "SELECT * FROM sqlite_master")
        target = sqlite3.connect(path("backup"))
        failure(source.backup, target)
        failure(source.backup, target)
        assert "backup" not in str([os.listdir("data/dqlite-embed"), node.databases()])
        source.backup(sqlite3.connect(node.database("backup")))
        node.database("tenant")
        run(path("configured"), "CREATE TABLE old (a)")
        for name in "tenant", "configured":
            source.backup(sqlite3.connect(path(name)))
        for name in "backup", "tenant", "configured":
            assert run(path(name), "SELECT * FROM t") == [7]
    """)
    assert re.findall(r"(\w+)\.db would not be a backup.*open that path again", done.stderr) == ["backup"] * 2


def test_a_file_that_was_moved_over_a_path_is_refused_until_it_is_loaded(python):
    done = python("""
        node = Node("data")
        path = node.database("app")
        run(path, "CREATE TABLE t AS SELECT 7", "VACUUM INTO 'compact.db'")
        run("compact.db", "INSERT INTO t VALUES (8)")
        os.rename("compact.db", path)
        failure(run, path, "INSERT INTO t VALUES (9)")
        os.rename(path, "moved.db")
        assert run(path, "SELECT * FROM t") == [7]
        subprocess.run(["dqlite-node", "load", "--data", "data", "app", "moved.db", "--replace"], check=True)
        assert run(path, "SELECT * FROM t") == [7, 8]
        assert run(shutil.copy("moved.db", path + ".bak"), "SELECT * FROM t") == [7, 8], "no database has this path"
    """)
    assert re.search(r'expected the stub of "app".*dqlite-node load --data ".*/data" "app" FILE', done.stderr)


def test_provisional_is_an_option_of_a_path(python):
    python("""
        node = Node("data")
        exact, provisional = node.database("app"), node.database("app", provisional=True)
        assert node.database("app", provisional=False) == exact != provisional
        db = node.connect("app", provisional=True)
        assert os.path.samefile(db.execute("PRAGMA database_list").fetchone()[2], provisional)
        db.execute("CREATE TABLE t AS SELECT 7")
        assert run(exact, "SELECT * FROM t") == [7]
        assert failure(lambda: node.database("app", provisional="maybe")).kind == "invalid-option"
    """)


def test_health_names_a_local_database_with_the_command_that_loads_it(python):
    python("""
        os.makedirs("my data/dqlite-embed")
        path = "my data/dqlite-embed/=41pp.db"
        run(path, "CREATE TABLE t AS SELECT 7")
        node = Node("my data")
        assert "unable to open" in str(failure(run, path, "SELECT * FROM t")) and node.databases() == []
        until(lambda: len(node.health().problems) == 1)
        assert status("--data", os.path.realpath("my data"))["problems"] == node.health().problems
        subprocess.run(node.health().problems[0].split("`")[1], shell=True, check=True)
        os.rename(path, "old.db")
        assert run(path, "SELECT * FROM t") == [7] and node.databases() == ["App"] and node.health().healthy
    """)


def test_programs_list_and_delete_databases(python):
    python("""
        node = Node("data")
        path, tables = node.database("a,b%2C"), "SELECT name FROM sqlite_master"
        run(node.database("kept"), "CREATE TABLE t AS SELECT 7")
        db, other = (sqlite3.connect(path, isolation_level=None) for _ in range(2))
        by_pragma = lambda: [db.execute(it) for it in ("BEGIN IMMEDIATE", "PRAGMA delete_database", "COMMIT")]
        attached = lambda: run(node.database("kept"), f"ATTACH '{path}' AS a", "BEGIN IMMEDIATE", "PRAGMA a.delete_database", "COMMIT")
        for n, delete in enumerate([by_pragma, by_pragma, attached, lambda: node.delete_database("a,b%2C")]):
            db.execute(f"CREATE TABLE t AS SELECT {n} AS c{n}")
            assert "write transaction" in str(failure(db.execute, "PRAGMA delete_database"))
            db.executescript("BEGIN IMMEDIATE; PRAGMA delete_database; ROLLBACK")
            db.executescript("BEGIN IMMEDIATE; SAVEPOINT a; PRAGMA delete_database; ROLLBACK TO a; COMMIT")
            failure(run, path, "BEGIN IMMEDIATE", "PRAGMA delete_database", "CREATE TABLE new (a)", "COMMIT")
            assert other.execute(f"SELECT c{n} FROM t").fetchall() == [(n,)] and run(path, "PRAGMA user_version") == [0]
            assert node.databases() == ["a,b%2C", "kept"]
            delete()
            assert node.databases() == ["kept"]
            assert db.execute(tables).fetchall() == other.execute(tables).fetchall() == run(path, tables) == []
        node.delete_database("missing")
        assert failure(node.delete_database, "").kind == "invalid-name"
        node.stop()
        assert Node("data").databases() == ["kept"]
    """)


def test_a_new_node_gets_no_connection_of_the_one_before_it(python):
    program = """
        leader = Node("leader", address=sys.argv[1], voters=1)
        with Node("data", address=sys.argv[2], join=sys.argv[1]) as follower:
            kept_open = follower.connect("app")
            kept_open.execute("CREATE TABLE old (a)")
            run(follower.database("app"), "INSERT INTO old VALUES (1)")
        for n in range(2):
            os.rename("data", f"moved{n}")
            path = Node("data").database("app")
            kept_open.execute(f"CREATE TABLE a{n} (a)")
            assert run(path, "CREATE TABLE b (a)", "SELECT name FROM sqlite_master") == [f"a{n}", "b"]
        assert run(leader.database("app"), "SELECT name FROM sqlite_master") == ["old"]
    """
    python(program, free_address(), free_address())
