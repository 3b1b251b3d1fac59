"""Several handles, processes and containers on one directory."""

import os
import shutil
from contextlib import closing
from pathlib import Path

import pytest
from harness import free_address
from harness.namespaces import NetworkNamespace, ip


@pytest.fixture
def container():
    """Another network namespace, as an option of nsenter."""
    with closing(NetworkNamespace.create()) as namespace:
        yield f"--net={namespace.path}"


def test_two_containers_share_a_node_and_take_it_over(python, container):
    program = """
        web, worker = Node("d"), Agent("nsenter", sys.argv[1])
        worker("run((node := Node('d', timeout=120)).database('app'), 'CREATE TABLE t AS SELECT 1')")
        web.stop()
        until(lambda: not worker("node.attached"))
        path = Node("d", timeout=120).database("app")
        run(path, "INSERT INTO t VALUES (2)")
        worker.kill()
        assert run(path, "SELECT * FROM t") == [1, 2]
        assert [Node("long" * 40).attached for _ in range(2)] == [False, True]
    """
    python(program, container)


def test_a_directory_that_no_containers_share_has_only_files_that_python_can_copy(python):
    python("""
        process = Agent()
        process("run(Node('d').database('app'), 'CREATE TABLE t AS SELECT 1')")
        Node("d").stop()
        process.kill()
        shutil.copytree("d", "copy")
        assert run(Node("copy").database("app"), "SELECT * FROM t") == [1]
    """)


def test_scripts_and_earlier_handles_reach_a_node_in_another_container(python, container):
    program = """
        with Node("a"):
            path = Node("a", attach_only=True).database("app", connect=120)
        worker = Agent("nsenter", sys.argv[1])
        for name in "ab":
            worker(f"run(Node('{name}').database('app'), 'CREATE TABLE t AS SELECT 1')")
        assert run(Node("b", attach_only=True).database("app"), "SELECT * FROM t") == run(path, "SELECT * FROM t") == [1]
    """
    python(program, container)


def test_commands_reach_a_node_in_another_container(python, container):
    program = """
        with Node("d") as node:
            run(node.database("app"), "CREATE TABLE t AS SELECT 1")
            backup = ["nsenter", sys.argv[1], "dqlite-node", "backup", "--data", "d", "app"]
            jobs = [subprocess.Popen([*backup, f"{n}.db"]) for n in range(4)]
            assert [job.wait() for job in jobs] == [0] * 4
        assert run("0.db", "SELECT * FROM t") == [1]
    """
    python(program, container)


def test_a_container_takes_over_only_if_the_address_leads_to_it(python, container):
    program = """
        start = "(node := Node('d', address='10.9.0.1:9001', bind='0.0.0.0:9001', insecure=True, timeout=120))"
        web, worker = eval(start), Agent("nsenter", sys.argv[1])
        worker("os.dup2(os.open('worker.log', os.O_WRONLY | os.O_CREAT), 2)")
        worker(f"run({start}.database('app'), 'CREATE TABLE t AS SELECT 1')")
        web.stop()
        until(lambda: "cannot take the node over" in open("worker.log").read())
        with eval(start) as web:
            assert not web.attached and worker("run(node.database('app'), 'SELECT * FROM t')") == [1]
        assert worker(f"os.system('{sys.argv[2]} address add 10.9.0.1/32 dev lo')") == 0
        until(lambda: not worker("node.attached"))
    """
    with closing(NetworkNamespace.create()) as web, web.entered():
        ip("address add 10.9.0.1/32 dev lo")
        python(program, container, shutil.which("ip"))


def test_a_clean_exit_waits_for_the_transaction_of_another_process(python):
    python("""
        script = Agent()
        script("os.dup2(os.open('script.log', os.O_WRONLY | os.O_CREAT), 2) and Node('data', log_level='info')")
        db = Node("data", attach_only=True).connect("app", isolation_level=None)
        # With so small a cache, each insert shows the node that the transaction is not idle.
        db.executescript("PRAGMA cache_size=1; CREATE TABLE t (a); BEGIN IMMEDIATE; INSERT INTO t VALUES (1)")
        script.begin_exit()
        until(lambda: db.execute("INSERT INTO t VALUES (zeroblob(50000))") and "the node stops" in open("script.log").read())
        # No process takes over, so only the node that stops can commit this.
        db.execute("COMMIT")
        assert script.wait() == 0
    """)


def test_the_handles_of_a_directory_share_one_thread(python):
    python("""
        nodes = [Node("data") for _ in range(30)]
        until(lambda: supervisors() == 1)
        nodes[0].stop()
        until(lambda: [node.attached for node in nodes[1:]] == [False] + [True] * 28)
        [node.stop() for node in reversed(nodes)]
        until(lambda: supervisors() == 0)
    """)


@pytest.mark.parametrize("parent", ["attached", "follower", pytest.param("tls", marks=[pytest.mark.soak, pytest.mark.lasts(10)])])
def test_an_idle_child_does_not_keep_the_write_lock_of_its_killed_parent(python, parent):
    program = """
        kind, first, second = sys.argv[1:]
        tls = {"cert": "1.crt", "key": "1.key"} if kind == "tls" else {}
        tls and subprocess.run(["dqlite-node", "certificate", "127.0.0.1"], check=True)
        node, parent = Node("data", address=first, voters=1, **tls), Agent()
        start = "Node('data')" if kind == "attached" else f"Node('other', address={second!r}, join={first!r}, **{tls})"
        parent(f"(db := {start}.connect('app')).executescript('CREATE TABLE t (a); BEGIN IMMEDIATE; INSERT INTO t VALUES (1)')")
        child = Agent(parent=parent)
        parent.kill()
        assert run(node.database("app"), "INSERT INTO t VALUES (2)", "SELECT * FROM t") == [2]
        child.kill()
    """
    python(program, parent, free_address(), free_address(), LIBDQLITE_IDLE_TRANSACTION_TIMEOUT_MS="1h")


def test_a_daemon_that_has_closed_all_descriptors_starts_a_node(python):
    done = python("""
        run(Node("data").database("app"), "CREATE TABLE t AS SELECT 7")
        parent = os.getpid()
        if os.fork():
            os._exit(0)
        os.closerange(3, 4096)
        until(lambda: os.getppid() != parent)
        print(run(Node("data", timeout=120).database("app"), "INSERT INTO t VALUES (8)", "SELECT * FROM t"))
    """)
    assert done.stdout == "[7, 8]\n", done.stderr


def test_a_worker_of_another_user_is_told_why_it_cannot_open_a_database(python):
    if os.geteuid():
        pytest.skip("needs root")
    done = python("""
        path = Node("data").database("app")
        if not os.fork():
            os.setuid(65534)
            failure(run, path, "SELECT * FROM sqlite_master")
            sys.exit()
        assert os.wait()[1] == 0
    """)
    assert "after the process has changed its user" in done.stderr


@pytest.mark.full
@pytest.mark.lasts(25)
def test_every_row_is_in_the_cluster_that_was_named(python, seed, size):
    program = Path(__file__).with_name("random_lives.py").read_text()
    python(program, str(seed), str(size("steps", 25)), free_address(), free_address())
