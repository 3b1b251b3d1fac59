"""A node on a disk that fails: what it tells its clients, what is there afterwards, and what a refused start leaves behind."""

import hashlib
import os
import subprocess

import pytest
from crash.faulty_disk import Fault
from harness import Failure, Missing, require, until
from harness.client import LEADER_CHANGED
from harness.probes import dump, status_mib

pytestmark = [pytest.mark.shipped, pytest.mark.on_disk]

TINY_CACHE = {"LIBDQLITE_TEST_CACHE_PAGES": "16"}
BUDGET = {"LIBDQLITE_MEMORY_MIB": "16"}
SQLITE_FULL = 13
with_and_without_budget = pytest.mark.parametrize("environment", [{}, TINY_CACHE], ids=["unlimited", "with_budget"])


@pytest.fixture
def node(cluster, faults):
    """Node 1, not yet started, whose disk obeys `faults`."""
    return cluster.new(environment=faults.environment)


def connect(cluster):
    return cluster.on_leader(lambda leader: leader.open("test"), [1], retry=Failure)


def start(cluster, *options, environment=None):
    cluster.start(1, *options, environment=environment)
    return connect(cluster)


def start_with_rows(cluster, *options, count=20, environment=None):
    client = start(cluster, *options, environment=environment)
    client.execute("CREATE TABLE t(a INTEGER PRIMARY KEY, b)")
    for number in range(count):
        client.execute(insert(number))
    return client


def refused_start(cluster, node):
    """What the node prints."""
    with pytest.raises(Failure, match="exited with 1"):
        cluster.start(node)
    return node.output()


def insert(number, value="randomblob(600)"):
    """Its repetition fails if a write was refused, and stored all the same."""
    return f"INSERT INTO t VALUES({number}, {value})"


def replace(number):
    return f"INSERT OR REPLACE INTO t VALUES({number}, randomblob(100000))"


def refusal(client, sql):
    """The node's failure response, or None."""
    try:
        return client.execute(sql)
    except Failure as error:
        if not error.code:
            raise
        return error


def insist(client, sql):
    until(sql, lambda: refusal(client, sql) is None)


def says_disk_is_full(error):
    return str(error).endswith(f": database or disk is full (code {SQLITE_FULL})")


def rows(client):
    return [a for (a,) in client.query("SELECT a FROM t ORDER BY a")]


def digests(node, ignored=()):
    files = [path for path in node.directory.iterdir() if not path.name.startswith(("dqlite-lock", *ignored))]
    return {path.name: hashlib.sha1(path.read_bytes()).hexdigest() for path in files}


def snapshots(node):
    return {name for name in os.listdir(node.directory) if name.startswith("snapshot")}


def peak_mib(node):
    return int(status_mib(node.pid, "VmHWM"))


@pytest.mark.parametrize("fault", [Fault.FAILING_WRITES, Fault.FAILING_SYNCS], ids=["write", "sync"])
def test_nothing_is_acknowledged_after_a_failed(cluster, node, faults, fault):
    """Not even once the disk works again. The next start goes on."""
    client = start_with_rows(cluster)
    faults.set(fault)
    assert refusal(client, insert(20)).code in LEADER_CHANGED
    faults.set(Fault.NONE)
    for number in range(21, 40):
        with pytest.raises(Failure, match=r"\(code \d+\)|closed by the server"):
            node.open("test").execute(insert(number))
    assert node.is_running()
    node.stop()
    client = start(cluster)
    assert rows(client) in (list(range(20)), list(range(21)))
    client.execute(insert(50))
    node.stop()


def check_full_disk(cluster, environment, fill, release):
    """Writers get a clear error, reads go on, and writing resumes by itself."""
    client = start_with_rows(cluster, environment=environment)
    acknowledged, failures, number = list(range(20)), 0, 100
    fill()
    while failures < 3:
        if error := refusal(client, insert(number, "randomblob(500000)")):
            assert says_disk_is_full(error)
            failures += 1
        else:
            acknowledged.append(number)
        number += 1
        assert number < 1000, "the disk does not fill"
    assert rows(client) == acknowledged
    release()
    insist(client, insert(5000))
    cluster[1].stop()
    assert rows(start(cluster, environment=environment)) == [*acknowledged, 5000]
    cluster[1].stop()


@with_and_without_budget
def test_full_disk(cluster, node, faults, environment):
    check_full_disk(cluster, environment, lambda: faults.set(Fault.FULL), lambda: faults.set(Fault.NONE))


@with_and_without_budget
def test_full_tmpfs(cluster, node, environment):
    disk = cluster.mount_disk(node, 48)
    check_full_disk(cluster, environment, lambda: disk.take(8), disk.release)


def test_a_log_that_would_fill_the_disk_is_cut_in_time(cluster, node):
    cluster.mount_disk(node, 36)
    client = start_with_rows(cluster, count=0)
    for _ in range(900):
        insist(client, replace(1))
    node.stop()


def test_full_ext4(cluster, node):
    """What does not fit takes no space from what does, and a start without any space serves all rows."""
    disk = cluster.mount_disk(node, 100, "ext4")
    client = start_with_rows(cluster)
    before = disk.free_mib()
    assert says_disk_is_full(refusal(client, insert(100, "zeroblob(90000000)")))
    insist(client, insert(20))
    assert disk.free_mib() > before / 2
    node.stop()
    disk.fill()
    client = start(cluster)
    assert rows(client) == list(range(21))
    assert refusal(client, insert(21)).code == SQLITE_FULL
    disk.release()
    insist(client, insert(21))
    node.stop()


def twin(cluster, node, **setup):
    """Another process for the node's directory and ID."""
    other = cluster.new(**setup)
    other.directory, other.id = node.directory, node.id
    return other


def test_a_directory_in_use_is_refused_untouched(cluster, node):
    client = start_with_rows(cluster)
    # The running node preallocates segments at any time.
    before = digests(node, ["open-"])
    assert "couldn't lock the raft directory" in refused_start(cluster, twin(cluster, node))
    assert digests(node, ["open-"]) == before
    client.execute(insert(20))
    node.stop()


def test_a_damaged_log_is_refused_untouched(cluster, node):
    start_with_rows(cluster)
    node.stop()
    start(cluster).execute(insert(100))
    node.stop()
    segment = min(node.directory.glob("[0-9]*"))
    data = bytearray(segment.read_bytes())
    data[len(data) // 2] ^= 0x55
    segment.write_bytes(data)
    before = digests(node)
    assert segment.name in refused_start(cluster, node)
    assert digests(node) == before


@pytest.fixture
def unprivileged(dist, build_folder):
    """A wrapper under which permissions count, and the host and its library can still be read."""
    if os.geteuid():
        return []
    require("setpriv")
    build_folder.chmod(0o755)
    for options in (["--bounding-set=-dac_override,-dac_read_search"], ["--reuid=65534", "--regid=65534", "--clear-groups"]):
        if subprocess.call(["setpriv", *options, "test", "-r", dist / "libdqlite.so.0"]) == 0:
            return ["setpriv", *options]
    raise Missing("no user without root's rights can reach the build folder")


def test_a_directory_without_permission_is_refused_untouched(cluster, node, folder, unprivileged):
    parent = folder / "parent"
    parent.mkdir()
    node.directory = parent / "data"
    start_with_rows(cluster)
    node.stop()
    before = digests(node)
    text = refused_start(cluster, twin(cluster, node, wrapper=["sh", "-c", 'chmod 0 "$0" && exec "$@"', parent, *unprivileged]))
    parent.chmod(0o700)
    assert "can't access directory" in text and str(node.directory) in text
    assert digests(node) == before


def test_a_start_on_a_long_log_needs_no_more_memory_than_the_run(cluster, node):
    client = start_with_rows(cluster, count=0)
    for number in range(1000):
        client.execute(replace(number % 300))
    before = peak_mib(node)
    node.kill()
    assert rows(start(cluster)) == list(range(300))
    assert peak_mib(node) <= before + 24
    node.stop()


def test_a_stop_during_a_snapshot_leaves_no_partial_files(cluster, node):
    for turn in range(12):
        client = start(cluster, "snapshot=4,8")
        client.execute("CREATE TABLE IF NOT EXISTS t(a, b)")
        client.execute(insert(1, "randomblob(4000000)"))
        for number in range(turn % 6):
            client.execute(insert(number, "0"))
        node.stop()
        assert not list(node.directory.glob("tmp-*"))
        assert {name.removesuffix(".meta") for name in snapshots(node)} <= snapshots(node)


def test_a_failed_sync_of_pages_loses_nothing(cluster, node, faults):
    """Evicted pages may be lost: the node gives up, and the next start has them from the log."""
    client = start_with_rows(cluster, environment=TINY_CACHE)
    faults.set(Fault.FAILING_PAGE_SYNCS)
    refused = next((number for number in range(20, 5000) if refusal(client, insert(number))), None)
    assert refused
    node.kill()
    faults.set(Fault.NONE)
    assert rows(start(cluster, environment=TINY_CACHE))[:refused] == list(range(refused))
    node.stop()


@pytest.mark.parametrize("threads", ["auto", "lock"])
def test_a_hanging_read_of_pages_delays_only_its_readers(cluster, node, faults, threads):
    environment = {"LIBDQLITE_TEST_CACHE_PAGES": "512", "LIBDQLITE_SQLITE_THREADS": threads}
    client = start(cluster, "snapshot=4,8", environment=environment)

    def snapshots_after_a_write():
        client.execute(insert(1))
        return snapshots(node)

    client.execute("CREATE TABLE t(a, b)")
    until("a snapshot", lambda: bool(snapshots_after_a_write()))
    client.execute("CREATE TABLE cold AS SELECT 7 AS a")
    earlier = snapshots(node)
    until("two more", lambda: earlier.isdisjoint(snapshots_after_a_write()))
    node.stop()
    dumper = start(cluster, environment=environment)
    readers = [node.open("test") for _ in range(4)]
    faults.set(Fault.HANGING_PAGE_READS)
    for reader in readers:
        reader.begin_query("SELECT a FROM cold")
    dumper.send("dump", filename="test")
    until("five waiting reads", lambda: faults.delayed_calls() == 5)
    node.open("other").execute("CREATE TABLE t(a); INSERT INTO t VALUES(1)")
    faults.set(Fault.NONE)
    assert [reader.first_rows() for reader in readers] == [[[7]]] * 4
    assert dumper.receive()["files"]
    node.stop()


def test_a_follower_with_a_hanging_write_of_pages_keeps_its_budget(cluster, faults):
    leader = cluster.add()
    follower = cluster.join(cluster.new(environment={**faults.environment, **BUDGET}), "stand-by")
    client = connect(cluster)
    client.execute("CREATE TABLE t(a)")
    faults.set(Fault.HANGING_PAGE_WRITES)
    for _ in range(60):
        client.execute("INSERT INTO t VALUES(randomblob(1000000))")
    until("a write to the page file", lambda: faults.delayed_calls() > 0)
    assert len(dump(follower, "test")) < 45e6
    faults.set(Fault.NONE)
    until("the follower to catch up", lambda: len(dump(follower, "test")) > 60e6)
    follower.stop()
    leader.stop()


def test_a_voter_takes_over_from_a_leader_with_a_hanging_disk(cluster, faults):
    """The election timeout is long enough for a busy machine to commit 20 MB before the takeover."""
    cluster.grow(1, "latency=300", environment={**faults.environment, **BUDGET})
    cluster.grow(2, "latency=300")
    client = cluster.on_node(lambda leader: leader.open("test"), 1)
    faults.set(Fault.HANGING_PAGE_WRITES)
    client.execute("CREATE TABLE t AS SELECT randomblob(20000000) AS a")
    until("a write to the page file", lambda: faults.delayed_calls() > 0)
    cluster.execute("INSERT INTO t VALUES(1)", database="test", among=[2, 3])


@pytest.mark.parametrize("has_snapshot", [True, False], ids=["old_log_makes_space", "all_pages_from_the_log"])
def test_a_start_on_a_full_disk_keeps_its_budget(cluster, node, has_snapshot):
    """Without space for the page file it deletes the old log, or refuses: it never loads all pages into memory."""
    disk = cluster.mount_disk(node, 500)
    option = "snapshot=100,1000" if has_snapshot else "snapshot=1000,1000"
    client = start_with_rows(cluster, option, count=0, environment=BUDGET)
    for number in range(120):
        client.execute(insert(number, "zeroblob(1000000)"))
    if has_snapshot:
        until("a snapshot", lambda: any(node.directory.glob("snapshot*.meta")))
    node.stop()
    disk.fill()
    cluster.start(node, option, environment=BUDGET)
    if not has_snapshot:
        with pytest.raises(Failure) as refused:
            node.open("test")
        assert refused.value.code == SQLITE_FULL
        disk.release()
    assert rows(connect(cluster)) == list(range(120))
    assert peak_mib(node) <= 16 + 96
    node.stop()


def test_many_databases_keep_the_budget(cluster, node):
    cluster.start(node, environment=BUDGET).wait_for_leader()
    for first in range(0, 10000, 100):
        clients = [node.connect() for _ in range(100)]
        for number, client in enumerate(clients, first):
            client.send("open", filename=f"model-{number}")
            client.send("exec_sql", db=0, sql="CREATE TABLE t(a)")
        for client in clients:
            assert [client.receive()["response"] for _ in range(2)] == ["db", "result"]
            client.close()
    until("the budget and 64 MiB at most", lambda: int(status_mib(node.pid, "VmRSS")) <= 16 + 64)
    node.stop()
