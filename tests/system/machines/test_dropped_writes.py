"""Recoveries that go wrong. The history that loses is kept, and its node says so."""

import json
import re
import shutil
import sqlite3
import subprocess
from contextlib import closing

import pytest
from harness import until
from machines.test_recoveries import wait_for, words_on, write

OPTIONS = "latency=60"
# Followers that return get a snapshot.
SNAPSHOTS = "snapshot=8,8"
BUDGET = {"LIBDQLITE_TEST_CACHE_PAGES": "16"}
VOTER, STAND_BY, SPARE = 0, 1, 2
SOAK = [pytest.mark.soak, pytest.mark.lasts(30)]
REMEDY = re.compile(r"save them with `dqlite-node (export [^`]+) FOLDER`, then delete (\S+?)\.?(?: |$)")

# dqlite_node_recover_ext() on a directory, as LXD calls it.
RECOVER = """
import ctypes, json, sys
library, node, members = ctypes.CDLL("libdqlite.so.0"), ctypes.c_void_p(), json.loads(sys.argv[2])
addresses = [ctypes.create_string_buffer(address.encode()) for _, address, _ in members]
words = [word for (number, _, role), address in zip(members, addresses) for word in (32, number, ctypes.addressof(address), role)]
assert library.dqlite_node_create(ctypes.c_uint64(1), b"1", sys.argv[1].encode(), ctypes.byref(node)) == 0
assert library.dqlite_node_recover_ext(node, (ctypes.c_uint64 * len(words))(*words), len(members)) == 0
"""


@pytest.fixture
def other(request):
    return request.getfixturevalue(request.param)


def recover(cluster, node, roles):
    members = json.dumps([(member.id, member.address, role) for member, role in roles.items()])
    subprocess.run(["python3", "-c", RECOVER, node.directory, members], env=cluster.program.environment, check=True, timeout=60)


def grow(cluster, *hosts, options=(), role="voter", environment=None):
    return [cluster.join(cluster.new(OPTIONS, *options, host=host, environment=environment), role) for host in hosts]


def copies(node):
    return sorted(node.directory.glob("dropped*"))


def reports(cluster, node):
    """What `status` says about the node's writes."""
    return [it for it in cluster.status(node)["problems"] if it.startswith(node.address) and "a recovery" in it]


def follow_remedy(cluster, text):
    """Returns the words in the export."""
    command, copy = REMEDY.search(text).groups()
    words = exported_words(cluster, command)
    shutil.rmtree(copy)
    return words


def exported_words(cluster, command):
    target = cluster.folder / "saved"
    cluster.program.require(*command.split(), target)
    with closing(sqlite3.connect(target / "app")) as saved:
        words = {word.strip("<>") for (word,) in saved.execute("SELECT a FROM t")}
    shutil.rmtree(target)
    return words


def cut_off_and_recover(cluster, one, two, writes, missed=1):
    """Node 1 misses writes of the others, who then stop. It is recovered alone, and takes so many writes."""
    cluster.transfer(two)
    for number in range(12):
        cluster.execute(f"CREATE TABLE IF NOT EXISTS pages{number} AS SELECT randomblob(9000)")
    write(cluster, "old")
    wait_for("old", one)
    one.kill()
    for _ in range(missed):
        write(cluster, "majority")
    wait_for("majority", *cluster.running())
    cluster.kill(*cluster.running())
    recover(cluster, one, {one: VOTER})
    cluster.start(one)
    for number in range(writes):
        write(cluster, f"alone{number}")


@pytest.mark.parametrize(
    ("other", "options", "environment"),
    [
        pytest.param("c_host", [], {}, id="entries"),
        pytest.param("c_host", [SNAPSHOTS], {}, id="snapshot"),
        pytest.param("c_host", [SNAPSHOTS], BUDGET, id="page-file"),
        *(pytest.param(host, options, {}, marks=SOAK) for host in ("c_library", "last_library") for options in ([], [SNAPSHOTS]) if (host, options) != ("c_library", [SNAPSHOTS])),
    ],
    indirect=["other"],
)
def test_a_returning_member_keeps_the_writes_that_the_recovered_one_lacks(cluster, c_host, other, options, environment):
    one, two, _ = grow(cluster, other, c_host, c_host, options=options, environment=environment)
    cut_off_and_recover(cluster, one, two, 40 if options else 1)
    cluster.start(two)
    cluster.assign(two, "stand-by", [one])
    wait_for("alone0", two)
    assert [it.name for it in copies(two)] == ["dropped-1"]
    assert (copies(two)[0] / "pages").exists() == bool(environment)
    # The log is off.
    assert REMEDY.search(two.output())
    cluster.restart(two)
    (problem,) = until("a report of the copy", lambda: reports(cluster, two))
    assert follow_remedy(cluster, problem) == {"old", "majority"}
    assert reports(cluster, two) == []


@pytest.mark.parametrize("other", ["c_library", pytest.param("last_library", marks=SOAK)], indirect=True)
def test_other_libraries_start_beside_a_copy_and_leave_it_alone(cluster, c_host, other):
    one, two, _ = grow(cluster, c_host, c_host, c_host)
    cut_off_and_recover(cluster, one, two, 1)
    cluster.assign(cluster.start(two), "voter", [one])
    two.stop()
    assert REMEDY.search(cluster.program.require("check", two.directory))
    assert "a copy of its writes" in cluster.program.run("check", copies(two)[0]).stdout
    cluster.start(two, host=other)
    assert words_on(cluster, two) == {"old", "alone0"}
    two.kill()
    cluster.start(two, host=c_host)
    assert follow_remedy(cluster, until("a report of the copy", lambda: reports(cluster, two))[0]) == {"old", "majority"}


@pytest.mark.parametrize("other", ["c_host", pytest.param("last_library", marks=SOAK)], indirect=True)
def test_a_member_that_is_rolled_back_to_a_longer_log_from_before_the_recovery_catches_up(cluster, c_host, other):
    one, two, _ = grow(cluster, other, c_host, c_host)
    cut_off_and_recover(cluster, one, two, 1, missed=30)
    image = cluster.image(two)
    cluster.assign(cluster.start(two), "stand-by", [one])
    wait_for("alone0", two)
    cluster.roll_back(two, image)
    cluster.start(two)
    wait_for("alone0", two)
    (problem,) = until("a report of the copy", lambda: reports(cluster, two))
    assert follow_remedy(cluster, problem) == {"old", "majority"}


def test_a_member_that_kept_running_and_stays_apart_says_how_to_save_its_writes(cluster, c_host):
    one, two, three = grow(cluster, c_host, c_host, c_host)
    cluster.transfer(two)
    write(cluster, "old")
    wait_for("old", one)
    one.kill()
    write(cluster, "majority")
    wait_for("majority", three)
    two.kill()
    until("the loss of the leader", lambda: three.call("leader")["id"] == 0)
    recover(cluster, one, {one: VOTER})
    cluster.start(one)
    for number in range(10):
        write(cluster, f"alone{number}", one)
    cluster.assign(three, "stand-by", [one])
    # The log is off.
    three.wait_for("may have the only copy of acknowledged writes")
    advice = until("the advice", lambda: re.search(r"stop it and save them with `dqlite-node ([^`]+) FOLDER`", str(cluster.status(one)["problems"])))
    three.stop()
    assert three.output().count("the only copy") == 1 and "the only copy" not in one.output()
    assert exported_words(cluster, advice[1]) == {"old", "majority"}


@pytest.mark.full
def test_without_disk_space_for_the_copy_nothing_is_dropped(cluster, c_host):
    (one,) = grow(cluster, c_host, options=[SNAPSHOTS], environment=BUDGET)
    two = cluster.new(OPTIONS, SNAPSHOTS, host=c_host, environment=BUDGET)
    disk = cluster.mount_disk(two, 256)
    cluster.join(two)
    grow(cluster, c_host, options=[SNAPSHOTS], environment=BUDGET)
    # More than the node can free by itself.
    for number in range(4):
        cluster.execute(f"CREATE TABLE IF NOT EXISTS large{number} AS SELECT randomblob(10000000)")
    cut_off_and_recover(cluster, one, two, 40)
    disk.take(disk.free_mib() - 6)
    cluster.start(two)
    cluster.assign(two, "stand-by", [one])
    two.wait_for("not enough disk space for a copy")
    assert "until it can keep a copy" in reports(cluster, two)[0]
    assert copies(two) == []
    disk.release()
    wait_for("alone0", two)
    assert follow_remedy(cluster, reports(cluster, two)[0]) == {"old", "majority"}


@pytest.mark.parametrize("options", [[], [SNAPSHOTS]], ids=["entries", "snapshot"])
def test_a_recovery_of_the_newest_log_and_later_failovers_keep_nothing(cluster, c_host, options):
    one, two, three = nodes = grow(cluster, c_host, c_host, c_host, options=options)
    write(cluster, "old")
    wait_for("old", two, three)
    three.kill()
    write(cluster, "newest")
    cluster.kill(one, two)
    recover(cluster, one, {one: VOTER})
    cluster.start(one)
    for number in range(40):
        write(cluster, number)
    for node in (two, three):
        cluster.assign(cluster.start(node), "voter", nodes)
    cluster.transfer(one)
    client = one.open("app")
    cluster.kill(two, three)
    client.send("exec_sql", db=0, sql="INSERT INTO t VALUES('<never acknowledged>')")
    until("the write in the log", lambda: any(b"<never" in it.read_bytes() for it in one.directory.glob("open-*")))
    one.kill()
    for node in (two, three):
        cluster.start(node)
    for number in range(40, 80):
        write(cluster, number)
    wait_for(79, cluster.start(one))
    assert [copies(node) for node in nodes] == [[]] * 3
    assert not any("a recovery" in node.output() for node in nodes)


@pytest.mark.parametrize("other", ["c_host", *(pytest.param(it, marks=SOAK) for it in ("c_library", "last_library"))], indirect=True)
def test_a_lost_member_that_is_listed_as_a_spare_is_not_elected(cluster, c_host, other):
    one, two, three = grow(cluster, c_host, c_host, other)
    (four,) = grow(cluster, other, role="stand-by")
    cluster.transfer(two)
    write(cluster, "old")
    wait_for("old", three)
    three.kill()
    write(cluster, "acknowledged")
    wait_for("acknowledged", one)
    cluster.kill(one, two, four)
    recover(cluster, one, {one: VOTER, four: VOTER, two: SPARE, three: SPARE})
    cluster.roll_back(four, cluster.image(one))
    cluster.start(one)
    cluster.start(three)
    # Several election timeouts, in which nothing must happen.
    with pytest.raises(Exception, match="a leader"):
        until("a leader", lambda: cluster.leads(three) or cluster.leads(one), 5)
    cluster.start(four)
    assert words_on(cluster, one, one, four) == {"old", "acknowledged"}


def test_the_promotion_of_a_spare_from_an_old_recovery_deposes_nobody(cluster, c_host, c_library):
    one, two, three = grow(cluster, c_library, c_library, c_library)
    (four,) = grow(cluster, c_library, role="stand-by")
    cluster.transfer(two)
    write(cluster, "old")
    wait_for("old", *cluster)
    cluster.kill(*cluster)
    for node in cluster:
        recover(cluster, node, {one: VOTER, two: VOTER, three: VOTER, four: SPARE})
    for node in (one, two, three):
        cluster.start(node)
    write(cluster, "later")
    cluster.kill(one, two, three)
    for node in cluster:
        cluster.start(node, host=c_host)
    client = cluster.on_node(lambda leader: leader.open("app"), one, [one, two, three])
    client.execute("BEGIN; INSERT INTO t VALUES('<open>')")
    one.call("assign", id=four.id, role=VOTER)
    client.execute("COMMIT")


@pytest.mark.parametrize("other", ["c_host", "c_library"], indirect=True)
def test_a_member_that_missed_a_change_of_addresses_returns_without_an_edit(cluster, c_host, other):
    one, two, three = nodes = grow(cluster, other, other, other)
    cluster.transfer(two)
    write(cluster, "old")
    wait_for("old", *nodes)
    cluster.kill(*nodes)
    for node in (one, two):
        node.address = cluster.new().address
    for node in (one, two):
        recover(cluster, node, dict.fromkeys(nodes, VOTER))
    for node in nodes:
        cluster.start(node, host=c_host)
    write(cluster, "new", one, two)
    wait_for("new", three)
    assert copies(three) == []


def test_a_voter_that_has_missed_the_edit_and_a_write_elects_the_recovered_one(cluster, c_host):
    one, two, three = grow(cluster, c_host, c_host, c_host)
    cluster.transfer(two)
    write(cluster, "old")
    wait_for("old", three)
    three.kill()
    write(cluster, "late")
    cluster.kill(one, two)
    recover(cluster, one, {one: VOTER, two: VOTER, three: VOTER})
    cluster.start(one)
    cluster.start(three)
    wait_for("late", three)
    assert copies(one) == copies(three) == []


@pytest.mark.parametrize(
    ("other", "options", "environment"),
    [
        pytest.param("c_host", [], {}, id="entries"),
        pytest.param("c_host", [SNAPSHOTS], {}, id="snapshot"),
        pytest.param("c_host", [SNAPSHOTS], BUDGET, id="page-file"),
        *(pytest.param(host, options, {}, marks=SOAK) for host in ("c_library", "last_library") for options in ([], [SNAPSHOTS])),
    ],
    indirect=["other"],
)
def test_a_node_that_ran_alone_joins_under_a_new_id_and_keeps_its_writes(cluster, c_host, other, options, environment):
    (one,) = grow(cluster, other, options=options, environment=environment)
    two = cluster.new(OPTIONS, *options, host=c_host, environment=environment)
    two.id = 1
    cluster.start(two)
    for node, word in [(one, "cluster"), (two, "own")]:
        for number in range(12):
            cluster.execute(f"CREATE TABLE IF NOT EXISTS pages{number} AS SELECT randomblob(9000)", among=[node])
            write(cluster, word, node)
    cluster.execute("CREATE TABLE IF NOT EXISTS t(a)", database="only-alone", among=[two])
    two.stop()
    two.id = 2
    cluster.assign(cluster.start(two), "voter", [one])
    assert words_on(cluster, two) == {"cluster"}
    assert cluster.query("SELECT count(*) FROM sqlite_master", "only-alone", [two]) == [[0]]
    assert [it.name for it in copies(two)] == ["dropped-1"]
    assert (copies(two)[0] / "pages").exists() == bool(environment)
    write(cluster, "joined")
    cluster.restart(two)
    assert words_on(cluster, two) == {"cluster", "joined"}
    assert follow_remedy(cluster, REMEDY.search(two.output()).group()) == {"own"}
