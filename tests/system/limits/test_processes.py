"""Limited processes: address space, threads, system calls, and the memory limit of a cgroup."""

import re
from pathlib import Path

import pytest
from harness import Failure, compile_shim, free_address, require
from limits.confinement import hardened_calls
from limits.mounts import private_mounts

# Calls that make the node faster or better informed. A sandbox may refuse each of them.
OPTIONAL_CALLS = "fallocate,?fadvise64,?fadvise64_64,preadv2,?fstatfs,?fstatfs64,sched_getaffinity,madvise,prctl"

# The writable address space of an idle node. RLIMIT_DATA and strict overcommit count it, used or not.
IDLE_MIB_MAX = 90

SCAN = "SELECT count(*) FROM t WHERE hex(a) != ''"


def fill(client, rows, size):
    client.execute("CREATE TABLE IF NOT EXISTS t(a)")
    for _ in range(rows):
        client.execute(f"INSERT INTO t VALUES(randomblob({size}))")


def test_node_runs_and_starts_again_within_a_data_limit(cluster, c_host):
    node = cluster.new(host=c_host, wrapper=["prlimit", f"--data={(IDLE_MIB_MAX + 48) << 20}"])
    with cluster.start(node):
        client = node.open("app")
        fill(client, 1, 1)
        mib = int(re.search(r"VmData:\s+(\d+)", Path(f"/proc/{node.pid}/status").read_text())[1]) >> 10
        if mib > IDLE_MIB_MAX:
            raise Failure(f"an idle node: at most {IDLE_MIB_MAX} MiB of writable address space expected, found {mib}")
        fill(client, 100, 100_000)
        for row in range(100):
            client.execute(f"UPDATE t SET a = randomblob(100000) WHERE rowid = {row + 2}")
    with cluster.start(node):
        assert node.open("app").query("SELECT count(*) FROM t") == [[101]], "rows after the restart"


@pytest.mark.full
def test_cluster_elects_and_catches_up_at_the_thread_limit(cluster, c_host):
    shim, reached = compile_shim(Path(__file__).with_name("thread_limit.c"), cluster.folder), cluster.folder / "reached"
    options, limited = ("latency=40", "snapshot=16,16"), {"LD_PRELOAD": str(shim), "THREAD_LIMIT": str(reached)}
    voters = cluster.grow(2, *options, host=c_host, environment=limited)
    # This one starts now, and joins when the log has been compacted.
    third = cluster.start(cluster.new(*options, host=c_host, environment=limited))
    reached.touch()

    def compacts(leader):
        fill(leader.open("app"), 20, 500_000)
        return not any(any(node.directory.glob("0000000000000001-*")) for node in voters)

    cluster.on_leader(compacts)
    cluster.on_leader(lambda leader: [leader.open("app").query(SCAN) for _ in range(3)])
    cluster.on_leader(lambda leader: leader.call("add", id=third.id, address=third.address))
    cluster.on_leader(lambda leader: leader.call("assign", id=third.id, role=0))
    assert any(third.directory.glob("snapshot-*.meta")), "a snapshot on the new node"
    cluster.leader().kill()
    cluster.on_leader(lambda leader: fill(leader.open("app"), 1, 1))


def use_cluster(cluster, c_host, strace_options):
    """Takes two nodes through writes, long reads, eviction, temporary files, snapshots, a handover and a stop."""
    require("strace")

    def add(name):
        strace = ["strace", "--daemonize", "--follow-forks", "-o", str(cluster.folder / f"{name}.calls"), *strace_options]
        options, few_pages = ("latency=200", "snapshot=8,8", "handover=1"), {"LIBDQLITE_TEST_CACHE_PAGES": "16"}
        return cluster.join(cluster.new(*options, host=c_host, environment=few_pages, wrapper=strace))

    first = add("a")
    client = first.open("app")
    fill(client, 20, 20_000)
    for _ in range(4):
        assert client.query(SCAN) == [[20]], "the rows of a long read"
    client.execute("CREATE TEMP TABLE large AS SELECT zeroblob(3500000) FROM t")
    client.execute("DELETE FROM t WHERE rowid > 10")
    second = add("b")
    assert cluster.on_node(lambda leader: leader.open("app").query(SCAN), second) == [[10]], "the rows on the second node"
    second.stop()
    first.stop()
    return "".join((cluster.folder / f"{name}.calls").read_text(errors="replace") for name in "ab")


def test_library_makes_only_system_calls_of_a_hardened_service(cluster, c_host):
    allowed = hardened_calls()
    made = set(re.findall(r"^\d+ +(\w+)\(", use_cluster(cluster, c_host, ["--raw=all"]), re.MULTILINE))
    assert {"fdatasync", "connect", "exit_group"} - made == set(), "calls that the trace lacks"
    assert made - allowed == set(), "calls outside @system-service, or in @resources or @privileged"


def test_optional_system_calls_may_be_refused(cluster, c_host):
    trace = use_cluster(cluster, c_host, [f"--trace={OPTIONAL_CALLS}", f"--inject={OPTIONAL_CALLS}:error=EPERM"])
    assert "fallocate(" in trace and "(INJECTED)" in trace, "refused calls in the trace"
    threads = re.findall(r"^(\d+) +preadv2\(", trace, re.MULTILINE)
    assert len(threads) == len(set(threads)), "a thread repeats preadv2, and a snap logs each refusal"


def test_cgroup_limit_gives_the_default_memory_budget(cluster):
    cgroup, data, address = cluster.folder / "cgroup", cluster.folder / "data", free_address()
    (cgroup / "memory").mkdir(parents=True)

    def has_budget(limit, *options, **variables):
        for name in ("memory.max", "memory/memory.limit_in_bytes"):
            (cgroup / name).write_text(f"{limit}\n")
        with cluster.serve(data, address, *options, wrapper=wrapper, environment=variables) as node:
            fill(node.open("app"), 1, 1)
            found = (data / "pages").exists()
            node.stop()
        return found

    with private_mounts(f"mount --bind {cgroup} /sys/fs/cgroup") as wrapper:
        assert has_budget(256 << 20, "--new-cluster"), "a budget under a limit"
        assert "so the memory budget is 96 MiB" in (cluster.folder / "data.log").read_text(), "the budget in the log"
        assert not has_budget("max"), "a budget after the limit is lifted"
        assert not has_budget(256 << 20, LIBDQLITE_MEMORY_MIB="0"), "a budget despite the variable"
        assert not has_budget(256 << 20, "--memory", "0"), "a budget despite the option"
