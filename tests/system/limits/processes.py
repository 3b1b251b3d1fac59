"""Limited processes: address space, threads, system calls, and the memory limit of a cgroup."""

import re
import subprocess
from pathlib import Path

from harness import Cluster, Failure, Network, free_address, until
from scene import expect, private_mounts, require

# Calls that make the node faster or better informed. A sandbox may refuse each of them.
OPTIONAL_CALLS = "fallocate,?fadvise64,?fadvise64_64,preadv2,?fstatfs,?fstatfs64,sched_getaffinity,madvise,prctl"

# The writable address space of an idle node. RLIMIT_DATA and strict overcommit count it, used or not.
IDLE_MIB_MAX = 90

SCAN = "SELECT count(*) FROM t WHERE hex(a) != ''"


def fill(client, rows, size):
    client.execute("CREATE TABLE IF NOT EXISTS t(a)")
    for _ in range(rows):
        client.execute(f"INSERT INTO t VALUES(randomblob({size}))")


def node_runs_and_starts_again_within_a_data_limit(scene):
    data, address, limit = scene.folder / "data", free_address(), ["prlimit", f"--data={(IDLE_MIB_MAX + 48) << 20}"]
    with scene.library.start(data, address, wrapper=limit) as node:
        client = node.open("app")
        fill(client, 1, 1)
        mib = int(re.search(r"VmData:\s+(\d+)", Path(f"/proc/{node.pid}/status").read_text())[1]) >> 10
        if mib > IDLE_MIB_MAX:
            raise Failure(f"an idle node: at most {IDLE_MIB_MAX} MiB of writable address space expected, found {mib}")
        fill(client, 100, 100_000)
        for row in range(100):
            client.execute(f"UPDATE t SET a = randomblob(100000) WHERE rowid = {row + 2}")
    with scene.library.start(data, address, wrapper=limit) as node:
        expect(node.open("app").query("SELECT count(*) FROM t"), [[101]], "rows after the restart")


def cluster_elects_and_catches_up_at_the_thread_limit(scene):
    shim, reached = scene.folder / "thread_limit.so", scene.folder / "reached"
    subprocess.run(["gcc", "-shared", "-fPIC", "-o", shim, Path(__file__).with_name("thread_limit.c"), "-ldl"], check=True)
    wrapper = ["env", f"LD_PRELOAD={shim}", f"THREAD_LIMIT={reached}"]
    with Network(0) as network, Cluster(scene.library, network, "latency=40", "snapshot=16,16") as cluster:
        first, second = (cluster.add(scene.folder / name, wrapper=wrapper) for name in "ab")
        # This one starts now, and joins when the log has been compacted.
        address = free_address()
        (scene.folder / "c").mkdir()
        with scene.library.start(scene.folder / "c", address, "latency=40", "snapshot=16,16", node_id=3, wrapper=wrapper) as third:
            reached.touch()

            def compacts(leader):
                fill(leader.open("app"), 20, 500_000)
                return not any(any((scene.folder / name).glob("0000000000000001-*")) for name in "ab")

            cluster.on_leader(compacts, [first, second])
            cluster.on_leader(lambda leader: [leader.open("app").query(SCAN) for _ in range(3)], [first, second])
            cluster.on_leader(lambda leader: leader.call("add", id=3, address=address), [first, second])
            cluster.on_leader(lambda leader: leader.call("assign", id=3, role=0), [first, second])
            expect(any((scene.folder / "c").glob("snapshot-*.meta")), True, "a snapshot on the new node")
            lost = cluster.on_leader(lambda leader: leader, [first, second])
            lost.__exit__()

            def writes():
                for node in [second if lost is first else first, third]:
                    if node.call("leader")["id"] == {first: 1, second: 2, third: 3}[node]:
                        return fill(node.open("app"), 1, 1)
                return False

            until("a write after the leader's death", writes)


def use_cluster(scene, strace_options):
    """Takes two nodes through writes, long reads, eviction, temporary files, snapshots, a handover and a stop."""
    require("strace")
    with Network(0) as network, Cluster(scene.library, network, "latency=200", "snapshot=8,8", "handover=1") as cluster:

        def add(name):
            strace = ["strace", "--daemonize", "--follow-forks", "-o", str(scene.folder / f"{name}.calls"), *strace_options]
            return cluster.add(scene.folder / name, wrapper=["env", "LIBDQLITE_TEST_CACHE_PAGES=16", *strace])

        first = add("a")
        client = first.open("app")
        fill(client, 20, 20_000)
        for _ in range(4):
            expect(client.query(SCAN), [[20]], "the rows of a long read")
        client.execute("CREATE TEMP TABLE large AS SELECT zeroblob(3500000) FROM t")
        client.execute("DELETE FROM t WHERE rowid > 10")
        second = add("b")
        cluster.on_node(lambda leader: expect(leader.open("app").query(SCAN), [[10]], "the rows on the second node"), second)
        second.stop()
        first.stop()
    return "".join((scene.folder / f"{name}.calls").read_text(errors="replace") for name in "ab")


def calls_of(group):
    listing = subprocess.run(["systemd-analyze", "syscall-filter", group], capture_output=True, text=True, check=True).stdout
    names = [line.strip() for line in listing.splitlines()[1:] if line.strip() and "#" not in line]
    return {call for name in names for call in (calls_of(name) if name.startswith("@") else [name])}


def library_makes_only_system_calls_of_a_hardened_service(scene):
    require("systemd-analyze")
    allowed = calls_of("@system-service") - calls_of("@resources") - calls_of("@privileged")
    made = set(re.findall(r"^\d+ +(\w+)\(", use_cluster(scene, ["--raw=all"]), re.MULTILINE))
    expect({"fdatasync", "connect", "exit_group"} - made, set(), "calls that the trace lacks")
    expect(made - allowed, set(), "calls outside @system-service, or in @resources or @privileged")


def optional_system_calls_may_be_refused(scene):
    trace = use_cluster(scene, [f"--trace={OPTIONAL_CALLS}", f"--inject={OPTIONAL_CALLS}:error=EPERM"])
    expect("fallocate(" in trace and "(INJECTED)" in trace, True, "refused calls in the trace")


def cgroup_limit_gives_the_default_memory_budget(scene):
    cgroup, data, address = scene.folder / "cgroup", scene.folder / "data", free_address()
    (cgroup / "memory").mkdir(parents=True)

    def has_budget(limit, *options, **variables):
        for name in ("memory.max", "memory/memory.limit_in_bytes"):
            (cgroup / name).write_text(f"{limit}\n")
        with scene.serve(data, address, *options, wrapper=wrapper, **variables) as node:
            fill(node.open("app"), 1, 1)
            found = (data / "pages").exists()
            node.stop()
        return found

    with private_mounts(f"mount --bind {cgroup} /sys/fs/cgroup") as (wrapper, _):
        expect(has_budget(256 << 20, "--new-cluster"), True, "a budget under a limit")
        expect("so the memory budget is 96 MiB" in (scene.folder / "node.log").read_text(), True, "the budget in the log")
        expect(has_budget("max"), False, "a budget after the limit is lifted")
        expect(has_budget(256 << 20, LIBDQLITE_MEMORY_MIB="0"), False, "a budget despite the variable")
        expect(has_budget(256 << 20, "--memory", "0"), False, "a budget despite the option")


SCENARIOS = [
    cluster_elects_and_catches_up_at_the_thread_limit,
    library_makes_only_system_calls_of_a_hardened_service,
    optional_system_calls_may_be_refused,
    node_runs_and_starts_again_within_a_data_limit,
    cgroup_limit_gives_the_default_memory_budget,
]
