"""What a start inherits, founds, joins and refuses."""

import re

import pytest
from harness import free_address


def test_a_copy_inherits_neither_the_archive_nor_the_address(python):
    program = """
        production = {"archive": os.path.abspath("backups"), "address": sys.argv[1]}
        with Node("data", **production) as node:
            run(node.database("app"), "CREATE TABLE t AS SELECT 'real'")
        for name in "copy", "moved", "unrecorded":
            shutil.copytree("data", name)
        for given, advice in [({}, 'archive="off" and address="off"'), ({"archive": "off"}, 'address="off"'), ({"address": "off"}, 'archive="off"')]:
            error = failure(Node, "copy", **given)
            assert error.kind == "invalid-option" and f"start it with {advice}." in str(error), error
        for given in {"archive": "off", "address": "off"}, {}:
            with Node("copy", **given) as copy:
                run(copy.database("app"), "INSERT INTO t VALUES ('copy')")
                until(lambda: [member.address for member in copy.members()] == ["@embedded"])
        assert run(Node("restored", restore_from="backups").database("app"), "SELECT * FROM t") == ["real"]

        os.rename("data", "renamed")
        subprocess.run(["sed", "-i", "/^# Stored in/d", "unrecorded/dqlite-node.toml"], check=True)
        for name, given in ("renamed", {}), ("moved", {"address": sys.argv[1]}), ("unrecorded", {}):
            with Node(name, archive="off", **given) as node:
                assert [member.address for member in node.members()] == sys.argv[1:]
    """
    python(program, free_address())


@pytest.mark.lasts(15)
def test_a_node_that_ran_alone_joins_unless_it_has_data(python):
    program = """
        peers = sys.argv[1:]
        member = lambda n, **more: Node(str(n), address=peers[n], peers=", ".join(peers), **more)
        for n, statement in enumerate(["CREATE TABLE t AS SELECT 0", "PRAGMA user_version=1", "CREATE VIEW own AS SELECT 2"]):
            with Node(str(n)) as node:
                run(node.database("app"), statement)
        first, second = member(0), member(1)
        run(second.database("app"), "INSERT INTO t VALUES (1)")
        assert "cannot be merged" in str(failure(member, 2))
        with Node("2") as node:
            assert run(node.database("app"), "SELECT * FROM own") == [2]
            assert "cannot be merged" in str(failure(member, 2))
        os.rename("2", "2.old")
        with Node("2"):
            until(lambda: "without peers" in str(failure(member, 2, timeout=0.5)))
        # As after a crash while the unused node was being deleted.
        os.renames("2/server-info", "2/dqlite-embed/discarded/server-info")
        assert run(member(2).database("app"), "SELECT * FROM t") == [0, 1]

        second.stop()
        shutil.copytree("1", "copy")
        assert all("dqlite-node recover" in str(failure(Node, "copy", address=it)) for it in (None, "off"))
    """
    python(program, *(free_address() for _ in range(3)))


@pytest.mark.soak
@pytest.mark.lasts(10)
def test_of_nodes_with_data_that_start_together_at_most_one_serves(python):
    program = """
        from concurrent.futures import ThreadPoolExecutor
        for address in sys.argv[1:]:
            with Node(address) as node:
                run(node.database("app"), "CREATE TABLE t (a)")
        pool = ThreadPoolExecutor()
        starts = [pool.submit(Node, address, address=address, peers=sys.argv[1:]) for address in sys.argv[1:]]
        assert sum("cannot be merged" in str(start.exception()) for start in starts) >= 2
    """
    python(program, *(free_address() for _ in range(3)))


@pytest.mark.lasts(15)
def test_a_first_node_that_lost_its_disk_is_not_healthy_until_it_joins(python):
    program = """
        peers = sys.argv[1:]
        nodes = [Node(str(n), address=peers[n], join=peers[:n]) for n in range(3)]
        run(nodes[0].database("app"), "CREATE TABLE t AS SELECT 7")
        until(lambda: [member.role for member in nodes[0].members()] == ["voter"] * 3 and nodes[0].health().healthy)
        nodes[0].stop()
        os.rename("0", "lost")
        with Node("0", address=peers[0]) as emptied:
            until(lambda: "takes it for a member" in str(emptied.health().problems))
            assert emptied.health().ready and status("--data", "0")["state"] == "degraded"
        assert run(Node("0", address=peers[0], peers=peers).database("app"), "SELECT * FROM t") == [7]

        shutil.copytree("lost", "copy")
        subprocess.run(["dqlite-node", "recover", "copy"], check=True)
        assert run(Node("copy", address="off").database("app"), "INSERT INTO t VALUES (8)", "SELECT * FROM t") == [7, 8]
        assert run(nodes[1].database("app"), "SELECT * FROM t") == [7]
    """
    python(program, *(free_address() for _ in range(3)))


def test_a_script_that_only_attaches_never_founds_or_runs_a_node(python):
    python("""
        assert failure(Node, "data", attach_only=True).kind == "unavailable"
        assert not os.path.exists("data")
        with Node("data"):
            script = Node("data", attach_only=True, timeout=120)
            run(script.database("app"), "CREATE TABLE t AS SELECT 7")
        assert failure(Node, "data", attach_only=True, timeout=0.3).kind == "timed-out"
        assert script.attached and not Node("data").attached
        assert run(script.database("app"), "SELECT * FROM t") == [7]
    """)


def test_options_are_checked_before_running_and_before_attaching(python):
    python("""
        from datetime import timedelta
        os.mkdir("data")
        open("data/.gitkeep", "w").close()
        for attaches in False, True:
            for options, beginning in [
                ({"archive": "backups", "archive_keep_for": 30}, "archive_keep_for: "),
                ({"archive": ""}, "archive: "),
                ({"role_grace": "2d"}, "role_grace: "),
                ({"log_level": "loud"}, "log_level: "),
                ({"never_vote": "maybe"}, "never_vote: "),
                ({"extension": "missing"}, "extension: "),
                ({"peers": "127.0.0.1:1"}, "expected the address" if not attaches else "peers"),
                ({"cert": "missing.crt", "key": "missing.key"}, "cert: "),
                ({"cert": "program.py", "key": "-----BEGIN PRIVATE KEY-----hidden"}, "key: "),
                ({"cert": "program.py", "key": b"hidden"}, "key: "),
                ({"key": {"data": "hidden"}}, "key: "),
                ({"archive_recipient": "AGE-SECRET-KEY-hidden"}, "archive_recipient: "),
            ]:
                error = failure(Node, "data", **options)
                assert error.kind == "invalid-option" and str(error).startswith(beginning) and "hidden" not in str(error), error
            node = Node("data", log_level="WARNING", role_grace=timedelta(minutes=2), defensive=0, timeout=timedelta(minutes=2))
            assert node.attached == attaches and "role-grace = 120" in open("data/dqlite-node.toml").read()
    """)


def test_the_options_are_stored_before_another_process_can_write(python):
    program = """
        import socket
        # A peer that never answers prolongs the start.
        silent = socket.create_server(("127.0.0.1", 0))
        peers = [sys.argv[1], "%s:%d" % silent.getsockname()]
        with Node("data"):
            path = Node("data", attach_only=True).database("app", connect="forever")
            run(path, "CREATE TABLE t (a)")
        threading.Thread(target=lambda: Node("data", address=peers[0], peers=peers, role_grace=7)).start()
        run(path, "INSERT INTO t VALUES (1)")
        assert "role-grace = 7" in open("data/dqlite-node.toml").read()
    """
    python(program, free_address())


def test_a_start_that_waits_says_why(python):
    program = """
        os.dup2(os.open("start.log", os.O_WRONLY | os.O_CREAT), 2)
        loading_connection()[1]("dqlite_async('start', 'data', ?)", json.dumps({"address": sys.argv[1], "peers": sys.argv[1:]}))
        until(lambda: any("is waiting" in line and sys.argv[2] in line for line in open("start.log")))
    """
    python(program, free_address(), free_address())


def test_health_and_status_find_the_same_problems(python):
    program = """
        peers = sys.argv[1:]
        node = Node("data", address=peers[0], pages="read", voters=1)
        Node("other", address=peers[1], join=peers[:1]).stop()
        causes = lambda problems: [problem.split(": ")[0] for problem in problems]
        expected = [f"{peers[1]} does not answer", "the leader runs with --pages read, and programs need --pages write"]
        until(lambda: causes(node.health().problems) == expected and node.health().ready)
        until(lambda: causes(status("--servers", peers[0])["problems"]) == expected)
    """
    python(program, free_address(), free_address())


@pytest.mark.lasts(10)
def test_health_waits_only_once_for_a_silent_spare(python):
    program = """
        node, spare = Node("data", address=sys.argv[1], voters=1, standbys=0), Agent()
        spare(f"Node('spare', address={sys.argv[2]!r}, join={sys.argv[1]!r})")
        until(lambda: node.health().healthy)
        os.kill(spare.pid, signal.SIGSTOP)
        try:
            until(lambda: "does not answer" in str(node.health().problems))
            # If each call waited for the spare, these would outlast the deadline.
            calls = iter(range(100))
            until(lambda: "does not answer" in str(node.health().problems) and next(calls) == 99)
        finally:
            os.kill(spare.pid, signal.SIGCONT)
        until(lambda: node.health().healthy)
    """
    python(program, free_address(), free_address())


def test_false_turns_an_option_off_and_no_other_type_becomes_a_path_or_an_address(python):
    python("""
        with Node("data", archive="backups") as node:
            run(node.database("app"), "CREATE TABLE t AS SELECT 1")
        before = sorted(os.listdir())
        with Node("data", archive=False, metrics=False, restore_from=False, address=False, extension=False, restore_identity=False) as node:
            run(node.database("app"), "INSERT INTO t VALUES (2)")
        assert run(Node("restored", restore_from="backups").database("app"), "SELECT * FROM t") == [1]
        for name in "archive", "address", "bind", "peers", "cert", "key", "ca", "config", "restore_from", "restore_identity":
            for value in True, 0, [False]:
                error = failure(Node, "data", **{name: value})
                assert error.kind == "invalid-option" and f"{name}: expected text" in str(error), error
        assert failure(Node, "data", archive_recipient=False).kind == "invalid-option"
        assert sorted(os.listdir()) == sorted([*before, "restored"])
    """)


@pytest.mark.parametrize("is_founder", [True, False])
def test_only_a_founder_without_tables_keeps_the_cluster_that_its_peers_may_have_begun_to_join(python, is_founder):
    program = """
        from concurrent.futures import ThreadPoolExecutor
        is_founder, peers = sys.argv[1] == "True", sorted(sys.argv[2:])
        for given in {}, {"join": peers[1:]}:
            with Node("0", address=peers[0], **given) as node:
                node.wait_until_ready()
        if is_founder:
            # With this file, the directory is as a founder leaves it that ends before any peer has joined.
            open("0/dqlite-embed/expects-data", "w").close()
        cluster = open("0/cluster-id").read()
        nodes = list(ThreadPoolExecutor(3).map(lambda n: Node(str(n), address=peers[n], peers=peers, timeout=120), range(3)))
        until(lambda: len(nodes[0].members()) == 3)
        assert (open("0/cluster-id").read() == cluster) == is_founder
    """
    python(program, str(is_founder), *(free_address() for _ in range(3)))


def test_a_restart_with_a_configuration_file_warns_only_of_options_that_were_given(python):
    done = python("""
        open("node.toml", "w").close()
        for given in {"role_grace": 7}, {}:
            Node("data", config="node.toml", **given).stop()
    """)
    assert re.findall(r"(\S+) = \S+ is kept from an earlier start", done.stderr) == ["role-grace"]


SITE = """
        def start(project, **more):
            return Node(f"{project}/data", config=f"{project}/node.toml", **more)

        def archived():
            shutil.rmtree("restored", ignore_errors=True)
            with Node("restored", restore_from="backups") as node:
                return run(node.database("app"), "SELECT * FROM t")

        os.mkdir("site")
        with open("site/node.toml", "w") as file:
            file.write(f'archive = "{os.getcwd()}/backups"\\narchive-interval = "50ms"')
        with start("site") as node:
            run(node.database("app"), "CREATE TABLE t AS SELECT 'real' AS a")
"""


@pytest.mark.full
@pytest.mark.lasts(40)
def test_a_copy_with_the_same_options_archives_only_once_its_original_is_gone(python):
    program = """
        shutil.copytree("site", "staging")
        start("staging", archive=False).stop()
        shutil.copytree("staging", "second")
        copy = start("second")
        run(copy.database("app"), "UPDATE t SET a = 'copy'")
        until(lambda: f"is a copy of {os.getcwd()}/site/data" in str(copy.health().problems))
        assert "archives nothing" in str(failure(copy.stop))
        assert archived() == ["real"]

        os.rename("site", "old")
        with start("second") as successor:
            until(lambda: successor.health().healthy)
        assert archived() == ["copy"]
    """
    assert "this node archives nothing" in python(SITE + program).stderr


def test_a_copy_keeps_an_archive_of_its_own_and_an_original_takes_its_copy_back(python):
    program = """
        shutil.copytree("site", "staging")
        shutil.copytree("site", "next")
        # The copy cannot read them, as if they were another user's.
        os.rename("site/data/dqlite-node.toml", "options")
        os.mkdir("site/data/dqlite-node.toml")
        for _ in range(2):
            with start("staging", archive=os.path.abspath("own")) as node:
                until(lambda: node.health().healthy)
        os.rmdir("site/data/dqlite-node.toml")
        os.rename("options", "site/data/dqlite-node.toml")

        node = start("next")
        run(node.database("app"), "INSERT INTO t VALUES ('next')")
        assert "archives nothing" in str(failure(node.stop))
        subprocess.run("rm -r site/data/* && cp -a next/data/. site/data", shell=True, check=True)
        start("site").stop()
        assert archived() == ["real", "next"]
    """
    log = python(SITE + program).stderr
    assert log.count("--archive: this node archives nothing") == 1
    assert "no longer finds" not in log


@pytest.mark.parametrize("change", ["mv site moved", "cp -a site moved && rm -r site/data/*", "mv site moved && RENUMBER"])
def test_a_moved_directory_and_one_with_another_inode_go_on(python, change):
    # The file then names the same path with another inode number, as after a restart under gVisor.
    renumber = r"sed -i -E -e 's/(creation time:) [0-9]+/\1 1/' -e 's,/site/,/moved/,' moved/data/dqlite-node.toml"
    program = """
        subprocess.run(sys.argv[1], shell=True, check=True)
        with start("moved") as node:
            run(node.database("app"), "INSERT INTO t VALUES ('moved')")
            until(lambda: node.health().healthy)
        assert archived() == ["real", "moved"]
    """
    assert "archives nothing" not in python(SITE + program, change.replace("RENUMBER", renumber)).stderr


@pytest.mark.full
@pytest.mark.lasts(30)
def test_an_idle_original_notices_that_an_unrecognised_copy_has_continued_its_archive(python):
    program = """
        import shlex
        from contextlib import suppress
        shutil.copytree("site", "far")
        subprocess.run(["sed", "-i", "s,/site/,/not-on-this-machine/,", "far/data/dqlite-node.toml"], check=True)
        original = start("site")
        until(lambda: original.health().healthy)
        copy = start("far")
        run(copy.database("app"), "UPDATE t SET a = 'copy'")
        remedies = lambda: re.findall(r"run (dqlite-node confirm [^;]+)", ";".join(original.health().problems))
        until(remedies)
        with suppress(dqlite_embed.Error):
            copy.stop()
        subprocess.run(shlex.split(remedies()[0]), check=True)
        until(lambda: original.health().healthy)
        assert archived() == ["real"]
    """
    python(SITE + program)


def test_a_relative_archive_stays_beside_its_configuration_and_moves_only_by_an_absolute_path(python):
    python("""
        here = os.getcwd()
        with open("node.toml", "w") as file:
            file.write('archive = "backups"')
        os.mkdir("home")
        for folder, value in (here, 1), ("home", 2):
            os.chdir(folder)
            with Node(f"{here}/data", config=f"{here}/node.toml") as node:
                run(node.database("app"), "CREATE TABLE IF NOT EXISTS t (a)", f"INSERT INTO t VALUES ({value})")
        assert os.listdir() == []
        assert run(Node("restored", restore_from="../backups").database("app"), "SELECT * FROM t") == [1, 2]
        assert "counts from the current directory" in str(failure(Node, f"{here}/data", archive="backups"))
        assert not os.path.exists("backups")
        Node(f"{here}/data", archive=os.path.abspath("backups")).stop()
        assert run(Node("moved", restore_from="backups").database("app"), "SELECT * FROM t") == [1, 2]
    """)


def test_a_project_with_a_relative_archive_can_be_copied_and_renamed(python):
    python("""
        os.mkdir("site")
        for change, project in ("true", "site"), ("cp -a site copy", "copy"), ("mv site renamed", "renamed"):
            subprocess.run(change, shell=True, check=True)
            os.chdir(project)
            with Node("data", archive="backups") as node:
                run(node.database("app"), f"CREATE TABLE {project} (a)")
            os.chdir("..")
    """)


def test_a_copy_from_another_machine_archives_only_once_its_move_is_confirmed(python):
    program = """
        import shlex
        shutil.copytree("site", "far")
        edits = "s,/site/,/not-on-this-machine/,; s/^# Its machine:.*/# Its machine: \\"other\\"/"
        subprocess.run(["sed", "-i", edits, "far/data/dqlite-node.toml"], check=True)
        for word in "first", "second":
            copy = start("far")
            run(copy.database("app"), f"INSERT INTO t VALUES ('{word}')")
            until(lambda: "on the machine other" in str(copy.health().problems))
            error = str(failure(copy.stop))
        assert archived() == ["real"]
        subprocess.run(shlex.split(re.search("dqlite-node confirm [^,]+", error)[0]), check=True)
        start("far").stop()
        assert archived() == ["real", "first", "second"]
    """
    python(SITE + program)
