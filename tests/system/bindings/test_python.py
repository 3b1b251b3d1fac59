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
        with Node(pathlib.Path("data"), memory=None, voters=1, insecure=False, peers=[]) as node:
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
