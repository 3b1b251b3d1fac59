"""Deployments and moves of a directory: every commit reaches the archive, or the program is told."""

import os
import re

import pytest
from bindings.test_starts import SITE
from harness import ROOT, require


def test_the_archive_outlives_the_folder_of_an_earlier_release(python):
    done = python("""
        top = os.getcwd()
        for release in "1", "2":
            os.mkdir(release)
            for name in "data", "backups":
                os.makedirs(name, exist_ok=True)
                os.symlink(f"{top}/{name}", f"{release}/{name}")
            with open(f"{release}/node.toml", "w") as file:
                file.write('archive = "backups"')
        os.chdir("1")
        with Node("data", config="node.toml") as node:
            run(node.database("app"), "CREATE TABLE t AS SELECT 1")
        os.chdir("../2")
        with Node("data", config="node.toml") as node:
            Node("data", config="../1/node.toml").stop()
            shutil.rmtree("../1")
            run(node.database("app"), "INSERT INTO t VALUES (2)")
            until(lambda: os.path.exists("../1") or node.health().healthy)
        assert not os.path.exists("../1")
        assert run(Node("restored", restore_from="backups").database("app"), "SELECT * FROM t") == [1, 2]
    """)
    assert "other options" not in done.stderr


def test_a_ready_node_has_checked_its_archive(python):
    python("""
        # The wait is limited, so a busy machine may need further attempts.
        def is_healthy_at_once(name):
            with Node(name, archive=f"{name}-backups") as node:
                node.wait_until_ready()
                return node.health().healthy

        assert any(all(is_healthy_at_once(str(attempt)) for life in range(3)) for attempt in range(4))
    """)


def test_an_unusable_archive_does_not_keep_a_node_from_being_ready(python):
    python("""
        open("file", "w").close()
        node = Node("data", archive="file/backups")
        node.wait_until_ready()
        node.wait_until_ready(0)
        until(lambda: not node.health().healthy)
        os.remove("file")
    """)


@pytest.mark.parametrize("removal", ["mv site fallback", "rm -r site/data/*"])
def test_a_stop_after_a_move_fails_until_a_start_finds_the_original_gone(python, removal):
    program = """
        shutil.copytree("site", "moved")
        for word in "first", "second":
            node = start("moved")
            run(node.database("app"), f"INSERT INTO t VALUES ('{word}')")
            error = str(failure(node.stop))
            assert "another archive" in error and error.endswith("rename or delete that, and restart the node"), error
        # This run writes nothing, but the commits of the earlier ones are still in no archive.
        node = start("moved")
        assert len(run(node.database("app"), "SELECT * FROM t")) == 3
        subprocess.run(sys.argv[1], shell=True, check=True)
        assert "archives nothing" in str(failure(node.stop))
        assert archived() == ["real"]
        for _ in range(2):
            start("moved").stop()
        assert archived() == ["real", "first", "second"]
    """
    assert len(re.findall(r"takes over the archive \S+ from its original \S+/site/data", python(SITE + program, removal).stderr)) == 1


def test_a_running_trial_leaves_the_archive_to_a_restore_of_production(python):
    program = """
        shutil.copytree("site", "trial")
        trial = start("trial")
        run(trial.database("app"), "UPDATE t SET a = 'trial'")
        os.rename("site/data", "broken")
        with start("site", restore_if_empty=True) as production:
            assert run(production.database("app"), "SELECT * FROM t") == ["real"]
            assert "archives nothing" in str(failure(trial.stop))
        Node("trial/data", archive="off").stop()
        for _ in range(2):
            trial = start("trial")
            run(trial.database("app"), "INSERT INTO t VALUES ('again')")
            assert "archives nothing" in str(failure(trial.stop))
        assert archived() == ["real"]
    """
    assert "takes over the archive" not in python(SITE + program).stderr


@pytest.mark.parametrize("stray", ["SELECT 1", "CREATE TABLE t AS SELECT 'stray'"], ids=["reads", "writes"])
def test_a_stray_start_at_the_old_path_leaves_the_archive_to_a_moved_directory(python, stray):
    program = """
        shutil.copytree("site", "moved")
        os.rename("site/data", "fallback")
        with start("site") as node:
            run(node.database("app"), sys.argv[1])
        with start("moved") as node:
            run(node.database("app"), "INSERT INTO t VALUES ('moved')")
        assert archived() == ["real", "moved"]
    """
    python(SITE + program, stray)


def test_a_trial_leaves_the_archive_to_an_original_that_has_started_without_its_volume(python):
    program = """
        shutil.copytree("site", "trial")
        start("trial").stop()
        os.rename("site/data", "unmounted")
        start("site").stop()
        trial = start("trial")
        run(trial.database("app"), "INSERT INTO t VALUES ('trial')")
        assert "archives nothing" in str(failure(trial.stop))
        assert archived() == ["real"]
    """
    python(SITE + program)


def test_a_running_stray_at_the_old_path_excuses_no_unarchived_commit(python):
    program = """
        shutil.copytree("site", "moved")
        start("moved").stop()
        os.rename("site/data", "fallback")
        with start("site"):
            for _ in range(2):
                moved = start("moved")
                run(moved.database("app"), "INSERT INTO t VALUES ('moved')")
                assert "archives nothing" in str(failure(moved.stop))
    """
    python(SITE + program)


@pytest.mark.parametrize("has_written", [False, True])
def test_a_restore_of_the_original_does_not_change_which_commits_are_a_copys_own(python, has_written):
    program = """
        with start("site") as production:
            for _ in range(20):
                run(production.database("app"), "UPDATE t SET a = random()")
        shutil.copytree("site", "report")
        if sys.argv[1]:
            with start("report", archive="off") as copy:
                run(copy.database("app"), "DELETE FROM t")
        os.rename("site/data", "broken")
        start("site", restore_if_empty=True).stop()
        for _ in range(3):
            copy = start("report")
            run(copy.database("app"), "SELECT * FROM t")
            if sys.argv[1]:
                assert "archives nothing" in str(failure(copy.stop))
            else:
                copy.stop()
    """
    python(SITE + program, "yes" if has_written else "")


@pytest.mark.parametrize("has_met_it", [False, True])
def test_a_trial_without_an_archive_remembers_an_original_that_is_unmounted(python, has_met_it):
    program = """
        shutil.copytree("site", "trial")
        if sys.argv[1]:
            start("trial").stop()
        os.rename("site/data", "unmounted")
        for _ in range(2):
            with start("trial", archive="off") as trial:
                run(trial.database("app"), "UPDATE t SET a = 'trial'")
        os.rename("unmounted", "site/data")
        assert "archives nothing" in str(failure(start("trial").stop))
        assert archived() == ["real"]
    """
    python(SITE + program, "yes" if has_met_it else "")


def test_a_copy_that_takes_the_place_of_its_original_says_so_once(python):
    program = """
        shutil.copytree("site", "trial")
        start("trial").stop()
        os.rename("site/data", "old")
        os.rename("trial/data", "site/data")
        for _ in range(2):
            start("site").stop()
    """
    assert python(SITE + program).stderr.count("takes over the archive") == 1


@pytest.mark.parametrize("is_recovered", [False, True])
def test_a_trial_leaves_the_archive_to_an_original_on_a_new_disk(python, program_path, is_recovered):
    program = """
        shutil.copytree("site", "trial")
        subprocess.run([sys.argv[1], "recover", "--archive", "keep", "trial/data"], check=True)
        os.rename("site/data", "old-disk")
        shutil.copytree("old-disk", "site/data")
        start("site").stop()
        trial = start("trial")
        run(trial.database("app"), "INSERT INTO t VALUES ('trial')")
        assert "archives nothing" in str(failure(trial.stop))
        assert archived() == ["real"]
    """
    python(SITE + program, str(program_path) if is_recovered else "true")


@pytest.mark.parametrize("original", ["stopped", "killed"])
def test_a_copy_reports_its_archive_at_once_and_its_stop_fails_only_after_a_write(python, original):
    program = """
        if sys.argv[1] == "killed":
            agent = Agent()
            agent("run((node := Node('site/data')).database('app'), 'CREATE TABLE u (a)')")
            agent.kill()
        subprocess.run(["cp", "-a", "site", "report"], check=True)
        for _ in range(2):
            # An ordinary failure of the store becomes a problem only after this interval.
            with start("report", archive_interval="10m") as copy:
                copy.wait_until_ready()
                assert run(copy.database("app"), "SELECT * FROM t") == ["real"]
                until(lambda: "archives nothing" in str(copy.health().problems))
        copy = start("report")
        run(copy.database("app"), "DELETE FROM t")
        assert "archives nothing" in str(failure(copy.stop))
    """
    python(SITE + program, original)


@pytest.mark.parametrize("original", ["runs", "has run", "runs later", "was killed"])
def test_a_proven_copy_stops_without_an_error_and_never_takes_the_archive(python, original):
    program = """
        if sys.argv[1] == "runs":
            production = start("site")
            production.wait_until_ready()
        # A running node's temporary files may vanish.
        subprocess.run(["cp", "-a", "site", "staging"], check=sys.argv[1] != "runs")
        if sys.argv[1] == "runs later":
            early = start("staging")
            run(early.database("app"), "UPDATE t SET a = 'early'")
            failure(early.stop)
        if sys.argv[1] == "was killed":
            agent = Agent()
            agent("Node('site/data').wait_until_ready()")
            agent.kill()
        elif sys.argv[1] != "runs":
            with start("site") as production:
                production.wait_until_ready()
        with start("staging") as copy:
            if sys.argv[1] == "runs":
                production.stop()
            shutil.rmtree("site")
            run(copy.database("app"), "UPDATE t SET a = 'copy'")
        assert archived() == ["real"]
    """
    assert "and restart the node" in python(SITE + program, original).stderr


def test_a_copy_that_cannot_read_its_original_takes_the_archive_only_after_a_restart(python):
    wrapper = []
    if os.geteuid() == 0:
        require("setpriv")
        wrapper = ["setpriv", "--inh-caps=-all", "--bounding-set=-dac_override,-dac_read_search"]
    program = """
        shutil.copytree("site", "staging")
        os.chmod("site/data", 0)
        copy = start("staging")
        run(copy.database("app"), "UPDATE t SET a = 'copy'")
        os.rename("site", "broken")
        os.chmod("broken/data", 0o700)
        assert str(failure(copy.stop)).endswith("and restart the node")
        assert archived() == ["real"]
        start("staging").stop()
        assert archived() == ["copy"]
    """
    python(SITE + program, wrapper=wrapper)


@pytest.mark.parametrize("way", ["manual", "repeat", "move the file"])
def test_a_directory_moves_in_two_passes(python, way):
    require("rsync")
    section = (ROOT / "docs/operating/members.md").read_text().split("## Move a directory")[1]
    commands = section.split("```sh\n")[1].split("```")[0].replace("/var/lib/dqlite", "site/data").replace("/mnt/new/dqlite", "new")
    program = """
        way, first_pass, last_pass, rename = sys.argv[1:]
        shell = lambda command: subprocess.run(command, shell=True).returncode
        moved = lambda: Node("new", config="site/node.toml")
        with start("site") as node:
            run(node.database("app"), "INSERT INTO t VALUES ('early')")
            assert shell(first_pass) in (0, 24)
            run(node.database("app"), "INSERT INTO t VALUES ('late')")
        if way != "manual":
            assert shell(first_pass) == 0
            error = str(failure(moved))
            assert error.endswith("else restore the file") and "lost" not in error and "recover" not in error, error
        if way == "move the file":
            os.rename("new/" + re.search("open-[0-9]+", error)[0], "outdated")
        else:
            assert shell(last_pass) == 0
        assert shell(rename) == 0
        with moved() as node:
            run(node.database("app"), "INSERT INTO t VALUES ('moved')")
        assert archived() == ["real", "early", "late", "moved"]
    """
    python(SITE + program, way, *commands.splitlines())
