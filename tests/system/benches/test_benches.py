"""Each benchmark runs for a moment, beside the C library or else the last release. Its figures mean nothing at these sizes."""

import os
import re
import shlex
import subprocess
import sys
from contextlib import nullcontext

import pytest
from harness import ROOT, Missing, require
from harness.examples import EXAMPLES, example
from harness.tools import TARGET

pytestmark = pytest.mark.soak

# The command, in which LAST is the last release, and the beginning of a row that it must report in full.
COMMANDS = {
    "archive": ("archive LAST --only writers large idle --pairs 1 --seconds 1 --large-mib 1 --commits 20 --databases 3", "1 MiB, 20 commits | to a node"),
    "backup": ("backup LAST --mib 64 --connections 2 --pairs 1 --seconds 0.2", "restored | rows compared | 16,384 | 16,384"),
    "changes": ("changes LAST --seconds 1 --rows 100 --commits 10 --waiters 5", "100 rows deleted | peak MiB"),
    "cluster": ("cluster sid --only '1 client: write' --rtt 0,1 --runs 1 --seconds 1", "1 client: write |"),
    "cluster-events": ("cluster sid --only failover,catchup,install,memory --tries 1 --lag 1 --size 1 --snapshots 64 --commits 100 --memory-seconds 1",
                       "memory, one follower dead | C"),
    "compare": ("compare LAST sid --only '1 writer$,cores busy' --runs 2 --seconds 1", "1 writer, cores busy |"),
    "crowd": ("crowd --clients 1,8 --runs 1 --seconds 1", "8 | this library"),
    "debian": ("debian --workers 2 --rtt 1 --runs 1 --seconds 1", "1 | 2 | writes | this library"),
    "idle": ("idle sid --seconds 1", "leader | wake-ups/s"),
    "jobs": ("jobs LAST --only shell,many,Rust,go --rows 2500 --databases 10 --runs 1", "sql: read a dump |"),
    "large": ("large LAST --mib 24 --memory 16 --operations 200 --pairs 1 --seconds 1", "bulk load of 12 MiB, 10 in a transaction | peak MiB"),
    "latency": ("latency sid --seconds 1", "beside a SELECT that counts | commits/s"),
    "large-changes": ("large LAST --changes --mib 4 --memory 16", "VACUUM | longest read"),
    "latency-large": ("latency sid --mib 4 --seconds 0.05", "a dump | peak MiB"),
    "memory": ("memory sid --mib 1 --commits 1 --connections 5 --seconds 1", "writers | peak MiB"),
    "memory-go": ("memory sid --endurance go --requests 500", "500 requests | descriptors"),
    "memory-server": ("memory --endurance server --requests 500", "500 requests | anonymous MiB"),
    "mixed": ("mixed --seeds 1 --seconds 1 --rtt 1", "1 | 0 |"),
    "programs": ("programs --only '1 writer' --rtt 0,1 --runs 1 --seconds 1", "1 writer |"),
    "tls": ("tls sid --runs 1 --seconds 1 --connections 5", "16 |"),
    "top": ("top --against sid --runs 1 --seconds 0.2", "16 |"),
    "verify": ("verify LAST --mib 1 --pairs 1 --seconds 1", "16 writers | commits/s with it"),
    "litestream": ("archive --only bytes restore --paced-commits 20 --mib 1 --commits 20", "1 MiB, 20 commits, Litestream | to a file"),
    "kubernetes": ("cluster sid --only 'kubernetes: 24' --runs 1 --seconds 1", "kubernetes: 24 writers of 1.5 KB | this library"),
    "ordinary": ("ordinary LAST --only '1 node: lone commit$|node: stop' --rounds 1", "1 node: lone commit |"),
}
# These install what they need.
DOWNLOADING = {"litestream": "micromamba", "jobs": "go", "kubernetes": "go", "ordinary": "go"}


def run(*words, **variables):
    return subprocess.run([ROOT / "benches/run", *words], env={**os.environ, **variables}, capture_output=True, text=True, timeout=3600, check=False)


def check_report(done, row):
    """A target may be missed at this size, but the report must be complete."""
    print(done.stdout, done.stderr)
    assert done.stdout.endswith(" s in all\n")
    assert done.returncode == ("\nMISSED: " in done.stdout)
    rows = [line for line in done.stdout.splitlines() if line.startswith(f"| {row}")]
    assert rows and not any("| - |" in line for line in rows)


@pytest.fixture(scope="session")
def examples(online, debian, build_folder):
    debian("sid")
    (build_folder / "examples").mkdir()
    with online():
        for name in EXAMPLES:
            (build_folder / "examples" / name).symlink_to(example(name))
    return build_folder / "examples"


@pytest.fixture(scope="session")
def installation(dist, program_path, build_folder):
    prefix = build_folder / "installation"
    (prefix / "bin").mkdir(parents=True)
    (prefix / "bin/dqlite-node").symlink_to(program_path)
    wheel = subprocess.check_output([ROOT / "tools/wheel", "--store", dist / "libdqliteembed.so", program_path, dist / "crates.txt", prefix], text=True)
    subprocess.run([sys.executable, "-m", "zipfile", "-e", wheel.strip(), prefix / "python"], check=True)
    return prefix


@pytest.mark.parametrize("name", COMMANDS)
def test_benchmark(name, dist, program_path, examples, earlier_release, online, folder):
    command, row = COMMANDS[name]
    program, *words = (earlier_release("last") if word == "LAST" else word for word in shlex.split(command))
    require(*DOWNLOADING.get(name, "").split())
    with online() if name in DOWNLOADING else nullcontext():
        check_report(run(program, dist, *words, "--node-program", program_path, "--dir", folder, DQLITE_BENCH_PROGRAMS=str(examples)), row)


@pytest.mark.parametrize(
    ("command", "row"),
    [
        ("web --kinds ours tuned file --only '^transaction, follower'", "transaction, follower |"),
        ("web-costs", "scans of 120 MB"),
        ("web-reads --mb=20", "a worker's scans"),
    ],
    ids=["web", "web-costs", "web-reads"],
)
def test_web(command, row, installation, dist, private_network):
    check_report(run(*shlex.split(command), "--runs", "1", "--seconds", "1", installation, LD_LIBRARY_PATH=str(dist)), row)


def test_jobs_in_python(installation, dist):
    done = run("jobs", installation, "--only", "Python", "--rows", "2500", "--runs", "1", LD_LIBRARY_PATH=str(dist))
    check_report(done, "Python: backup API |")


def test_adverse(dist, debian, private_network):
    debian("sid")
    require("nft")
    done = run("adverse", dist, "sid", "--only", "1.5 s$,no fault,10% packet loss$", "--runs", "1", "--seconds", "5")
    check_report(done, "no fault, leader killed | this library")
    assert "No acknowledged write was missing" in done.stdout
    # More commits would mean that a library's syncs escape the delay.
    (commits,) = re.findall(r"^\| syncs of 1.5 s \| (\d+) / (\d+) ", done.stdout, re.MULTILINE)
    assert max(map(int, commits)) <= 4


def test_hosts(dist, debian, examples, online, folder, private_network):
    debian("lxd")
    require("go", "openssl", "nsenter")
    # For Go's modules. The hosts get network namespaces of their own.
    with online():
        done = run("hosts", dist, "sid", "--runs", "1", "--size", "1", "--rtt", "1", "--dir", folder, DQLITE_BENCH_PROGRAMS=str(examples))
    for row in ("LXD: list 40 profiles | C", "Juju-like, 1 ms: writes to 1 database | this library"):
        check_report(done, row)


def test_embedded(online):
    with online():
        check_report(run("embedded", "--only", "^1 writer at a follower", "--runs", "1", "--seconds", "1"), "1 writer at a follower, 4 ms | per second")


@pytest.mark.special_build("make static-musl soak-benches")
def test_musl(dist, program_path, examples):
    compiler = TARGET / "musl" / {"x86_64": "amd64", "aarch64": "arm64"}[os.uname().machine] / "cc"
    if not (dist / "musl/dqlite-node").exists():
        raise Missing("no static build: make static-musl")
    words = ["--only", "1 writer", "--runs", "1", "--seconds", "1", "--node-program", program_path]
    check_report(run("musl", dist, "sid", *words, CC=str(compiler), DQLITE_BENCH_PROGRAMS=str(examples)), "three nodes, 10 ms, 1 writer |")


def test_each_subcommand_has_a_scenario():
    names = set(re.findall(r"^  (\S+) ", run("--help").stdout, re.MULTILINE))
    with_own_test = {"adverse", "hosts", "web", "web-costs", "web-reads", "embedded", "musl"}
    assert names == {command.split()[0] for command, _ in COMMANDS.values()} | with_own_test


@pytest.mark.parametrize(
    ("command", "status", "message"),
    [
        ("nothing", 2, "usage: benches/run NAME"),
        ("verify sid", 2, "the C library has no dqlite-node verify"),
        ("adverse . --write", 2, "--write needs all conditions, and two builds"),
        ("hosts . --write", 2, "--write needs all loads, and two builds"),
        ("idle sid sid", 2, "each build can be named once"),
        ("idle --runs 0", 2, "a positive number expected"),
        ("idle no-such-build", 1, "no-such-build is no folder"),
        ("compare . --only nothing", 1, "no load matches"),
        ("cluster . --only nothing", 1, "no load matches"),
    ],
)
def test_refusal(command, status, message):
    done = run(*command.split())
    assert done.returncode == status and message in done.stderr
