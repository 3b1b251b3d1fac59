"""One life of the server and of an embedded node, as root and as a user, under the rules of a snap, of systemd and of NFS."""

import json
import os
import shutil
import signal
import sqlite3
import subprocess
import sys
from contextlib import closing
from pathlib import Path

import pytest
from harness import Missing, Process, free_address, require, until
from limits.confinement import variables

USER = 65534
FEW_PAGES = {"LIBDQLITE_TEST_CACHE_PAGES": "16", "DQLITE_CACHE_KIB": "64"}
FILL = "CREATE TABLE t AS WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 40) SELECT randomblob(4000) AS a FROM n"

everywhere = pytest.mark.parametrize(
    ("rules", "user"),
    [
        ("snap", "user"),
        ("systemd", "root"),
        ("nfs", "user"),
        *(pytest.param(*pair, marks=pytest.mark.soak) for pair in [("snap", "root"), ("systemd", "user"), ("nfs", "root")]),
    ],
)


@pytest.fixture
def confined(rules, user, folder, build_folder):
    """The words that put a command under the rules."""
    words = ["env", *(f"{name}={value}" for name, value in variables(rules, build_folder).items())]
    if user == "root" and os.geteuid():
        raise Missing("needs root")
    if user == "root" or os.geteuid():
        return words
    require("setpriv")
    os.chown(folder, USER, USER)
    # The build and Python may be in folders that only root can read.
    reads = ["--inh-caps=+dac_read_search", "--ambient-caps=+dac_read_search"]
    become = ["setpriv", f"--reuid={USER}", f"--regid={USER}", "--clear-groups", *reads]
    if subprocess.call([*become, "true"]):
        raise Missing("no right to change the user")
    return [*become, *words]


PREADV2 = "ctypes.CDLL(None, use_errno=True).preadv2(file.fileno(), None, 0, ctypes.c_long(0), 8)"


@pytest.mark.parametrize("user", ["user"])
@pytest.mark.parametrize(
    ("rules", "code", "outcome"),
    [
        ("snap", r"socket.socket(socket.AF_UNIX).bind('\0dqlite-test')", "Permission denied"),
        # Some builds of Python lack preadv2. The flag is RWF_NOWAIT.
        ("snap", f"import ctypes; {PREADV2}; raise SystemExit(os.strerror(ctypes.get_errno()))", "Operation not permitted"),
        ("systemd", "os.chown('d', -1, -1)", f"status {-signal.SIGSYS}"),
        ("nfs", "fcntl.flock(open('d/f'), fcntl.LOCK_EX)", "Bad file descriptor"),
        ("nfs", "os.unlink('d/f'); os.rmdir('d')", "Directory not empty"),
        ("nfs", "os.unlink('d/f'); file.close(); os.rmdir('d')", "status 0"),
    ],
    ids=["bind", "preadv2", "chown", "flock", "open", "closed"],
)
def test_the_emulations_apply_their_rules(confined, folder, code, outcome):
    program = f"import fcntl, os, socket; os.mkdir('d'); file = open('d/f', 'w+'); {code}"
    done = subprocess.run([*confined, sys.executable, "-c", program], cwd=folder, capture_output=True, text=True, timeout=60, check=False)
    assert outcome in f"status {done.returncode}: {done.stderr}"


def rows_in(path):
    with closing(sqlite3.connect(path)) as db:
        return db.execute("SELECT count(*) FROM t").fetchone()[0]


def feed_position(program, folder, *options):
    """Runs the feed until it has printed a commit."""
    command = [*program.command, "changes", "--data", "a", "--state", "feed", *options, "app"]
    with Process(command, program.environment, folder / "feed.log", folder) as feed:
        feed.wait_for('"op":"commit"')
        until("a whole line", lambda: feed.output().endswith("\n"))
        return json.loads(feed.output().splitlines()[-1])["position"]


@everywhere
def test_life_of_a_server(server, confined, folder):
    program = server.within(*confined)
    first, second, moved = (free_address() for _ in range(3))
    tls = ["--cert", "certs/1.crt", "--key", "certs/1.key"]

    def run(line):
        status, output = program.outcome(*line.split())
        assert status == 0 and "cannot" not in output, (line, status, output)

    def sql(text, database="app", data="a"):
        return program.require("sql", "--data", data, "--timeout", "1m", "--format", "csv", database, text).split()[1:]

    def serve(name, address, *options):
        return program.serve(folder / name, address, *options, environment=FEW_PAGES)

    run("certificate --dir certs 127.0.0.1")
    with serve("a", first, "--address", first, *tls, "--new-cluster", "--archive", "archive") as node:
        until("a healthy node", lambda: program.attempt("status", "--data", "a"))
        sql(FILL)
        run("backup --data a app app.db")
        run("load --data a old app.db")
        sql("BEGIN IMMEDIATE; PRAGMA delete_database; COMMIT", "old")
        position = feed_position(program, folder, "--initial")
        sql("INSERT INTO t VALUES(1)")
        # The second copy lacks that position, so the first one comes back.
        feed_position(program, folder, "--initial")
        feed_position(program, folder, "--after", position)
        with serve("b", second, "--address", second, *tls, "--join", first) as other:
            assert sql("SELECT count(a) FROM t", data="b") == ["41"]
            # Once it has stopped, the leader may try to promote it, and refuses a removal meanwhile.
            until("two voters", lambda: "two voters" in program.outcome("status", "--data", "a")[1])
            run(f"remove --data a {second}")
            other.stop()
        run("backup --data a --all backups --keep 1")
        run("verify --data a --from archive")
        program.refuse("in use", "renumber", "a", f"{first}={moved}")
        node.stop()

    run("check a")
    run("export --from a --all from-node")
    run("export --from archive --all from-archive")
    run("export --from archive app one.db")
    assert [rows_in(folder / name) for name in ("from-node/app", "from-archive/app", "one.db")] == [41] * 3
    run(f"changes --from archive --after {position} app")
    run("recover --archive keep a")
    run(f"renumber a {first}={moved}")
    run(f"restore --new c --address {moved} --from archive")
    run(f"restore --new d --address {moved} backups")
    for name in "cda":
        with serve(name, moved) as node:
            assert sql("SELECT count(a) FROM t", data=name) == ["41"]
            node.stop()
    # The recovery has added a second base, before which the replay deletes its files.
    run("history --verify archive")
    assert [path.name for path in folder.iterdir() if path.is_dir() and path.name.startswith((".", "dqlite-"))] == []


@everywhere
def test_life_of_an_embedded_node(python, confined, folder):
    program = """
        from page_rows import *
        first, second = sys.argv[1:]
        os.mkdir("archive")
        options = {"address": first, "archive": os.path.abspath("archive"), "timeout": 120}
        host = Agent()
        host(f"(node := Node('a', **{options})).wait_until_ready(120)")
        host("__import__('page_rows').write(node.database('app'), 1)")
        worker = Agent(parent=host)
        worker("run(node.database('app'), 'CREATE TABLE forked AS SELECT 7')")
        worker.exit()

        with Node("a", **options) as node:
            assert node.attached
            db = connect(node.database("app"))
            until(lambda: reads_by_address(db, 1))
            host.kill()
            until(lambda: not node.attached)
            retry(lambda: write(node.database("app"), 2))
            check(db, 2)
            db.close()

            # A node without tables is deleted, so that its directory can join.
            Node("b", timeout=120).stop()
            with Node("b", address=second, peers=[first, second], timeout=120) as other:
                assert retry(lambda: run(other.database("app"), "SELECT * FROM forked")) == [7]

        with Node("c", restore_from=options["archive"], timeout=120) as node:
            check(connect(node.database("app")), 2)
    """
    shutil.copy(Path(__file__).with_name("page_rows.py"), folder)
    python(program, free_address(), free_address(), wrapper=confined, **FEW_PAGES)


@pytest.mark.parametrize(("rules", "user"), [("nfs", "user")])
def test_a_first_start_that_fails_on_nfs_leaves_nothing(server, confined, folder):
    require("strace")
    failing_disk = ["strace", "--follow-forks", "--trace=fdatasync", "--inject=fdatasync:error=EIO"]
    status, output = server.within(*failing_disk, *confined).outcome("--data", "a", "--address", free_address(), "--new-cluster")
    assert status == 1 and not (folder / "a").exists(), output


@pytest.mark.parametrize(("rules", "user"), [("nfs", "user")])
def test_a_worker_on_nfs_notices_the_successor_of_a_node_whose_sockets_stay_open(python, confined):
    program = """
        first, second = Agent(), Agent()
        first("run(Node('d').database('app'), 'CREATE TABLE t AS SELECT 1 AS n')")
        db = sqlite3.connect(Node("d", attach_only=True).database("app", stale="forever"))
        assert read_locally(db, "SELECT n FROM t") == [(1,)]
        # Another change of the file does not end local reads.
        os.chmod("d/dqlite-access", 0o600)
        assert read_locally(db, "SELECT n FROM t") == [(1,)]

        # Descriptors in an unread message stay open, as they do in a child that is being spawned.
        import socket
        keeper = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM)
        keeper.bind("keeper")
        links = [f"socket:[{line.split()[6]}]" for line in open("/proc/net/unix") if "dqlite-access" in line]
        first(f"(fds := [int(it.name) for it in os.scandir('/proc/self/fd') if os.path.realpath(it).endswith({tuple(links)})])")
        first("(socket := __import__('socket')), (sender := socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM)).connect('keeper')")
        assert first("fds and socket.send_fds(sender, [b'x'], fds)")
        first.kill()
        second("run(Node('d').database('app'), 'UPDATE t SET n = 2')")
        assert db.execute("SELECT n FROM t").fetchall() == [(2,)]
    """
    python(program, wrapper=confined)
