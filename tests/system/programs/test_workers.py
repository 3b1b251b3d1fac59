"""What the workers of an application are told about their writes, also when the leader is lost."""

import json
import select
import shutil
import sys

import pytest
from harness import ROOT, free_address, until
from programs.support import HERE, Worker, finish

MODES = pytest.mark.parametrize("options", ["", "provisional"], ids=["exact", "provisional"])


def tell(program, statement):
    print(statement, file=program.stdin, flush=True)


def answer(program):
    return json.loads(program.stdout.readline())


def started(programs, database, *statements):
    """A program that has run these statements, and waits for more."""
    program = programs.start("commanded.py", database)
    for statement in statements:
        tell(program, statement)
        assert answer(program) == []
    return program


@MODES
def test_any_mix_of_transactions_succeeds_with_and_without_a_busy_handler(cluster, programs, options):
    cluster.grow(1, "--pages", "write")
    worker = Worker(programs, "mixed", "mixed.py", programs.stub("app", f"?wait=60s&{options}"))
    worker.wait_for_more(120)
    assert set(worker.finish()) == {"ok"}


@pytest.mark.soak
@MODES
def test_any_mix_of_transactions_is_told_the_truth_when_leaders_are_killed(three, programs, size, options):
    database = programs.stub("app", f"?{options}")
    workers = [Worker(programs, f"mixed{number}", "mixed.py", database) for number in range(2)]
    for kills in range(size("kills", 2) + 1):
        if kills:
            (killed := three.leader()).kill()
            three.leader()
            three.start(killed)
        for worker in workers:
            worker.wait_for_more(50)
    for worker in workers:
        assert "ok" in worker.finish()


def test_neither_an_exact_error_nor_a_provisional_commit_reveals_a_lost_row(three, programs, folder):
    requests = {"exact": ("", ["INSERT INTO t VALUES(7)"]), "provisional": ("?provisional", ["BEGIN IMMEDIATE", "INSERT INTO seen SELECT * FROM t", "COMMIT"])}
    first, second = {}, {}
    for name, (options, _) in requests.items():
        database = programs.stub(name, options)
        first[name] = started(programs, database, "CREATE TABLE t(id UNIQUE)")
        second[name] = started(programs, database, f"ATTACH '{folder / name}.local' AS local", "CREATE TABLE local.seen(id)")
        # With its lock granted beforehand, the commit needs no majority to reach the leader's log.
        for statement in "BEGIN IMMEDIATE", "INSERT INTO t VALUES(7)":
            tell(first[name], statement)
            assert answer(first[name]) == []
    leader, followers = three.leader(), three.followers()
    three.kill(*followers)
    for program in first.values():
        tell(program, "COMMIT")
    until("the uncommitted rows", lambda: three.metrics(leader).get("dqlite_uncommitted_transactions") == 2 or not three.leads(leader))
    for name, (_, statements) in requests.items():
        first[name].kill()
        tell(second[name], "\n".join([*statements, "SELECT * FROM seen"]))
    until("the leader to step down", lambda: not three.leads(leader))
    leader.kill()
    for node in followers:
        three.start(node)
    assert answer(second["exact"]) in ([], "disk I/O error")
    assert [answer(second["provisional"]) for _ in range(4)][-1] == []


def test_an_interrupted_commit_goes_before_a_new_write(three, programs):
    database = programs.stub("app")
    rival, interrupted = started(programs, database, "CREATE TABLE t(a)"), started(programs, database)

    def goes_first():
        """The head start is short, so a program that gets no processor can miss it. Without one, the rival always wins."""
        tell(interrupted, "BEGIN IMMEDIATE\nDELETE FROM t\nINSERT INTO t VALUES(1)")
        assert [answer(interrupted) for _ in range(3)] == [[]] * 3
        (killed := three.leader()).kill()
        three.query("SELECT * FROM t")
        tell(rival, "INSERT INTO t VALUES(2)")
        select.select([rival.stdout], [], [], 0.1)
        tell(interrupted, "COMMIT")
        outcome = answer(interrupted)
        assert answer(rival) == []
        three.start(killed)
        return outcome == []

    assert any(goes_first() for _ in range(6))
    assert three.query("SELECT a FROM t") == [[1], [2]]


def test_the_status_tells_why_an_overtaken_commit_has_failed(three, programs):
    program = programs.start("overtaken.py", programs.stub("app"))
    assert program.stdout.readline() == "written\n"
    three.leader().kill()
    three.execute("INSERT INTO t VALUES(2)")
    error, status = finish(program).splitlines()
    assert error == "database is locked"
    assert "last error: not committed, and another program has written since" in status


def test_own_writes_at_a_follower_restart_no_backup(cluster, programs, dist):
    cluster.grow(1, "--pages", "write")
    package = shutil.copytree(ROOT / "bindings/python/dqlite_embed", programs.folder / "dqlite_embed")
    (package / "libdqliteembed.so").symlink_to(dist / "libdqliteembed.so")
    done = programs.run(sys.executable, HERE / "own_writes.py", "follower", free_address(), cluster.servers(), preloaded=False, PYTHONPATH=".")
    assert done.returncode == 0, done.stderr
