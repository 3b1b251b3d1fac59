"""The Python package, as pip installs it. DQLITE_TEST_PYTHON names another interpreter."""

import os
import re
import signal

import pytest
from harness import ROOT, compile_shim, free_address


@pytest.mark.check
@pytest.mark.shipped
@pytest.mark.smoke
def test_the_first_example_and_the_command(python, site):
    example = re.search(r"```python\n(.*?)```", (ROOT / "docs/coding/python.md").read_text(), re.S)[1]
    assert [python(example).stdout for _ in range(2)] == ["1\n", "2\n"]
    python("""
        import pathlib
        with Node(pathlib.Path("data"), memory=None, voters=1, insecure=False, peers=None) as node:
            node.wait_until_ready()
            until(lambda: node.health() == dqlite_embed.Health(True, True, []))
            until(lambda: node.members() == [node.leader()])
            assert [(member.address, member.role) for member in node.members()] == [("@embedded", "voter")]
            subprocess.run(["dqlite-node", "sql", "--data", "data", "app", "INSERT INTO visits VALUES (0)"], check=True)
            assert node.connect("app", isolation_level=None).execute("SELECT count(*) FROM visits").fetchall() == [(3,)]
            assert node.database("app", stale=0.5) == node.database("app", stale="500") != node.database("app")
        assert failure(node.database, "app").kind == "stopped"
        assert failure(Node, "data", voters=2).kind == "invalid-option"
    """)
    assert (site / "dqlite_embed/py.typed").exists()
    assert "\nrustls " in next(site.glob("*.dist-info/licenses/crates.txt")).read_text()


@pytest.mark.parametrize("method", ["forkserver", "spawn", "fork"])
def test_the_guides_pool_works_with_every_start_method(python, method):
    example = re.search(r"## Multiprocessing.*?```python\n(.*?)```", (ROOT / "docs/coding/python.md").read_text(), re.S)[1]
    program = example.replace("multiprocessing.Pool", f"multiprocessing.get_context({method!r}).Pool")
    assert python(program).stdout == example.rsplit("# ", 1)[1]
    if method == "forkserver":
        assert "file is not a database" in python(program.replace(", initializer=attach", ""), status=1).stderr


def test_an_option_of_a_path_cannot_contain_or_hide_another(python):
    python("""
        node = Node("data")
        for name, value in ("stale", "1s&mode=rw"), ("connect", "5s #"):
            error = failure(node.database, "app", mode="ro", **{name: value})
            assert error.kind == "invalid-option" and name in str(error), error
        db, evaluate = loading_connection()
        assert "invalid-option" in str(failure(evaluate, "dqlite_database(?, 'app', ?)", node._number, '{"mode": "ro", "provisional&mode": "rw"}'))
        for value in "1s&wait=2s", "1s&", "1s # note":
            assert failure(node.database, "app", stale=value).kind == "invalid-option"
        assert "readonly" in str(failure(run, node.database("app", stale="1s", wait="2s", mode="ro"), "CREATE TABLE t(a)"))
    """)


def test_a_blank_list_of_peers_is_refused(python):
    program = """
        def config(text):
            with open("node.toml", "w") as file:
                file.write(text)
            return "node.toml"

        def check(**options):
            error = failure(Node, "data", address=sys.argv[1], **options)
            assert error.kind == "invalid-option" and "peers: expected addresses" in str(error), error
            assert not os.path.exists("data")

        for blank in "", " , ", [], [""]:
            check(peers=blank)
            check(config=config(f"peers = {json.dumps(blank)}"))
        with Node("data", peers=None, join="", config=config("")):
            assert Node("data", peers="", attach_only=True).attached
        Node("one", address=sys.argv[1], peers=sys.argv[1], config=config("peers = ''")).stop()
        Node("two", address=sys.argv[1], peers="", config=config(f"peers = '{sys.argv[1]}'")).stop()
    """
    python(program, free_address())


def test_execute_finishes_a_write_with_returning(python):
    python("""
        class Translating(sqlite3.Cursor):
            def execute(self, query, params=()):
                return sqlite3.Cursor.execute(self, query.replace("%s", "?"), params)

        class Fetching(sqlite3.Cursor):
            def fetchone(self):
                return list(sqlite3.Cursor.fetchone(self))

        node = Node("data")
        path, write = node.database("app"), "INSERT INTO t VALUES (1), (2), (3), (4), (5) RETURNING a"
        run(path, "CREATE TABLE t (a)")
        os.symlink(path, "link.db")
        for name, connect in (path, sqlite3.connect), ("link.db", sqlite3.dbapi2.connect), (f"file:{path}?mode=rw", sqlite3.connect):
            db = connect(database=name, isolation_level=None, uri=True)
            for execute in db.execute, db.cursor().execute, db.cursor(factory=Translating).execute:
                run(path, "DELETE FROM t")
                cursor = execute(write)
                assert run(path, "SELECT count(*) FROM t") == [5] and (cursor.rowcount, cursor.description[0][0]) == (5, "a")
                assert [cursor.fetchone(), next(cursor), *cursor.fetchmany(), *cursor.fetchall(), cursor.fetchone()] == [(1,), (2,), (3,), (4,), (5,), None]
                assert list(cursor.execute(write).execute("SELECT 7")) == [(7,)]
                cursor.execute(write).close()
                assert "closed" in str(failure(cursor.fetchone))
        assert db.cursor(Fetching).execute(write).fetchone() == [1]
        db.row_factory = sqlite3.Row
        assert db.execute(write).fetchone()["a"] == 1
        endless = "WITH RECURSIVE n(returning_id) AS (SELECT 'returning' UNION ALL SELECT 1 FROM n) SELECT * FROM n -- returning"
        assert db.execute(endless).fetchone()[0] == "returning"
        assert type(sqlite3.connect("file.db")) is type(sqlite3.connect(path, factory=sqlite3.Connection)) is sqlite3.Connection

        # A commit that fails: a deferred constraint is checked only then.
        db.executescript("PRAGMA foreign_keys = ON; CREATE TABLE tree (id PRIMARY KEY, parent REFERENCES tree DEFERRABLE INITIALLY DEFERRED)")
        assert "FOREIGN KEY" in str(failure(db.execute, "INSERT INTO tree VALUES (1, 2) RETURNING id"))
    """)


@pytest.mark.parametrize("which", ["system", "newest"])
def test_a_lost_write_with_returning_fails_in_execute_and_can_be_retried(python, sqlite_release, which):
    program = """
        def lose_the_write():
            global node
            node.stop()
            node = Node("data")
            run(node.database("app"), "INSERT INTO t VALUES (1)")

        class Losing(sqlite3.Cursor):
            def execute(self, sql):
                super().execute(sql)
                lose_the_write()
                return self

        node = Node("data")
        db = node.connect("app", isolation_level=None)
        db.execute("CREATE TABLE t (a)")
        failure(db.cursor(Losing).execute, "INSERT INTO t VALUES (2) RETURNING a")
        assert db.execute("INSERT INTO t VALUES (2) RETURNING a").fetchall() == [(2,)]
        assert db.execute("SELECT a FROM t").fetchall() == [(1,), (2,)]
    """
    python(program, **({} if which == "system" else {"LD_PRELOAD": str(sqlite_release(which)[1])}))


def test_a_write_that_meets_another_writer_keeps_the_count_of_changes(python):
    python("""
        def has_met():
            top = json.loads(subprocess.check_output(["dqlite-node", "top", "--data", "data", "--json"]))
            return any(it["conflicts"] for it in top["statements"])

        node = Node("data")
        db, other = (node.connect("app", isolation_level=None, wait=120, check_same_thread=False) for _ in range(2))
        db.executescript("CREATE TABLE t (a); INSERT INTO t VALUES (1), (2), (3)")
        other.executescript("BEGIN IMMEDIATE; DELETE FROM t")
        waiter = threading.Thread(target=db.execute, args=["INSERT INTO t SELECT changes()"])
        waiter.start()
        until(has_met)
        other.commit()
        waiter.join()
        assert db.execute("SELECT a FROM t").fetchall() == [(3,)]
    """)


def test_a_view_keeps_the_count_of_changes_beside_another_writer_with_a_busy_timeout(python):
    python("""
        def has_met():
            top = json.loads(subprocess.check_output(["dqlite-node", "top", "--data", "data", "--json"]))
            return any(it["conflicts"] for it in top["statements"])

        node = Node("data")
        db, other = (node.connect("app", isolation_level=None, timeout=120, check_same_thread=False) for _ in range(2))
        db.executescript("CREATE TABLE t (a); CREATE VIEW v AS SELECT changes(); INSERT INTO t VALUES (1), (2), (3)")
        other.executescript("BEGIN IMMEDIATE; DELETE FROM t")
        waiter = threading.Thread(target=db.execute, args=["INSERT INTO t SELECT * FROM v"])
        waiter.start()
        until(has_met)
        other.commit()
        waiter.join()
        assert db.execute("SELECT a FROM t").fetchall() == [(3,)]
    """)


def test_top_and_status_name_the_process_that_holds_the_lock(python):
    python("""
        node = Node("data")
        run(node.database("app"), "CREATE TABLE t(a)")
        holder = Agent()
        holder("(db := Node('data', attach_only=True).connect('app')).execute('BEGIN IMMEDIATE').fetchall()")
        waiter = threading.Thread(target=run, args=(node.database("app"), "INSERT INTO t VALUES (1)"), daemon=True)
        waiter.start()

        top = ["dqlite-node", "top", "--data", "data"]
        name = f"{holder.pid} on {os.uname().nodename}"
        assert f"(process {name})" in subprocess.check_output(top, text=True)
        first = json.loads(subprocess.check_output([*top, "--json"]))["connections"][0]
        assert (first["process"], first["lock_sql"]) == (name, "(dqlite-run: begin write)"), first
        until(lambda: any(f"(process {name})" in problem for problem in status("--data", "data")["problems"]))
        holder("db.commit()")
        waiter.join()
    """)


def test_the_metric_has_the_whole_wait_of_a_program(python):
    program = """
        import http.client

        def waited():
            with closing(http.client.HTTPConnection(sys.argv[1])) as server:
                server.request("GET", "/metrics")
                return float(re.search(r"dqlite_writer_wait_seconds_sum.* (.*)", server.getresponse().read().decode())[1])

        def refusals():
            top = json.loads(subprocess.check_output(["dqlite-node", "top", "--data", "data", "--json"]))
            return sum(it["conflicts"] for it in top["statements"])

        def counts_ten_attempts():
            db.execute("BEGIN IMMEDIATE")
            seconds, refused = waited(), refusals()
            waiter = threading.Thread(target=run, args=(node.database("app"), "INSERT INTO t VALUES (1)"), daemon=True)
            waiter.start()
            until(lambda: refusals() > refused + 10)
            db.commit()
            waiter.join()
            return waited() - seconds >= 10 * 0.05

        node = Node("data", metrics=sys.argv[1])
        db = node.connect("app")
        db.execute("CREATE TABLE t(a)")
        # A waiter that a busy machine pauses for a second begins a new wait.
        assert any(counts_ten_attempts() for _ in range(5))
    """
    python(program, free_address())


def test_it_works_where_sqlite3_cannot_load_extensions(python):
    python("""
        sqlite3.Connection = object
        node = Node("dä ta?")
        node.connect("app").executescript("CREATE TABLE t AS SELECT 7")
        assert node.connect("app").execute("SELECT * FROM t").fetchall() == [(7,)]
        assert "ctypes" in sys.modules
        assert "no such function" in str(failure(sqlite3.connect(":memory:").execute, "SELECT dqlite_stop(1)"))
    """)


def test_ctrl_c_ends_a_waiting_start(python):
    program = """
        def interrupt():
            until(lambda: os.path.exists("data/dqlite-embed/expects-data"))
            until(lambda: any(frame.name == "_result" for frame in traceback.extract_stack(sys._current_frames()[main])))
            os.kill(os.getpid(), signal.SIGINT)

        import traceback
        main = threading.get_ident()
        threading.Thread(target=interrupt).start()
        try:
            Node("data", address=sys.argv[1], peers=sys.argv[1:])
        except KeyboardInterrupt:
            # The directory and the port are free again.
            print(Node("data", address=sys.argv[1], peers=sys.argv[1:2], timeout=120).attached)
    """
    assert python(program, free_address(), free_address()).stdout == "False\n"


@pytest.mark.parametrize("ending, status", [("pass", 0), ("raise KeyboardInterrupt", -signal.SIGINT)])
def test_the_exit_stops_the_node_after_the_programs_own_handlers(python, ending, status):
    program = f"""
        import atexit
        atexit.register(lambda: sqlite3.connect(path).executescript("CREATE TABLE t AS SELECT 7"))
        path = Node("data", log_level="info").database("app")
        {ending}
    """
    assert "the node stops" in python(program, status=status).stderr
    assert python("print(Node('data').connect('app').execute('SELECT * FROM t').fetchall())").stdout == "[(7,)]\n"


def test_children_of_a_busy_node_use_it_and_run_nodes_of_their_own(python, size):
    program = """
        WRITE = "CREATE TABLE IF NOT EXISTS t (a); DELETE FROM t; INSERT INTO t VALUES (randomblob(200000));"
        node = Node("data")
        node.connect("app").executescript("CREATE TABLE children (n)")
        load = f"import dqlite_embed, os; db = dqlite_embed.Node('data').connect('load')\\nwhile os.getppid() == {os.getpid()}: db.executescript({WRITE!r})"
        writer = subprocess.Popen([sys.executable, "-c", load])
        until(lambda: node.connect("load").execute("SELECT * FROM sqlite_master").fetchall())
        for number in range(int(sys.argv[1])):
            if not (child := os.fork()):
                signal.alarm(120)
                assert node.attached
                node.connect("app").executescript(f"INSERT INTO children VALUES ({number})")
                Node(f"child{number}").connect("app").executescript(WRITE)
                sys.exit()
            assert os.waitpid(child, 0) == (child, 0)
        writer.kill()
        assert not node.attached
        print(node.connect("app").execute("SELECT count(*) FROM children").fetchone()[0])
    """
    forks = str(size("forks", 3))
    assert python(program, forks).stdout.strip() == forks


def test_health_names_a_leader_that_serves_no_database(python):
    python("""
        for pages in "off", "read":
            with Node("data", pages=pages) as node:
                until(lambda: node.health().problems == [f"the leader runs with --pages {pages}, and programs need --pages write"])
    """)


@pytest.mark.soak
def test_health_of_a_single_node_says_that_its_disk_hangs(python, folder, disk_faults):
    program = """
        node = Node("data")
        db = node.connect("app", check_same_thread=False)
        db.execute("CREATE TABLE t(a)")
        writer = threading.Thread(target=db.executescript, args=["INSERT INTO t VALUES(1)"])
        open("hangs", "w").close()
        try:
            writer.start()
            until(lambda: "this node has a disk that hangs" in node.health().problems)
            assert writer.is_alive() and not node.health().ready
        finally:
            os.remove("hangs")
        writer.join()
        until(lambda: node.health().healthy)
        assert db.execute("SELECT a FROM t").fetchall() == [(1,)]
    """
    python(program, LD_PRELOAD=str(disk_faults), DISK_HANGS=str(folder / "hangs"))


def test_root_runs_a_node_in_the_directory_of_another_user_with_one_warning(python, folder):
    if os.geteuid():
        pytest.skip("needs root")
    (folder / "data").mkdir()
    os.chown(folder / "data", 65534, 65534)
    first = python("Node('data').connect('app').executescript('CREATE TABLE t AS SELECT 7')")
    again = python("print(Node('data').connect('app').execute('SELECT * FROM t').fetchall())")
    assert [done.stderr.count("belongs to user 65534") for done in (first, again)] == [1, 0]
    assert again.stdout == "[(7,)]\n"


def test_a_health_check_does_not_wait_for_the_store(python, folder):
    program = """
        node = Node("data", archive=os.path.abspath("backups"))
        node.wait_until_ready()
        until(lambda: os.path.exists("held") and "not checked yet" in str(node.health().problems))
        calls = iter(range(100))
        until(lambda: node.health().ready and next(calls) == 99)
        assert not node.health().healthy
        os._exit(0)
    """
    hold = compile_shim(ROOT / "tests/system/archive/hold.c", folder)
    python(program, LD_PRELOAD=str(hold), HELD_FOLDERS="*/parts", HELD_FILE="held")
