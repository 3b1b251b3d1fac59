"""The server, embedding and the C API under ThreadSanitizer, which also watches SQLite and Rust's standard library."""

import json
import os
import subprocess
import time
from dataclasses import dataclass
from pathlib import Path

import pytest
from harness import ROOT, Cluster, Missing, NodeProgram
from harness.busy import SERVER_STEPS, BusyCluster
from harness.scripts import run_script
from harness.tools import TARGET

pytestmark = [pytest.mark.soak, pytest.mark.special_build("make soak PART=instrumented")]

PACKAGES = ["-p", "dqlite-lib", "-p", "dqlite-node", "-p", "dqlite-embed", "--no-default-features", "--features", "dqlite-lib/bundled"]
TARGETS = ["--example", "test_library", "--bin", "dqlite-node", "--test", "embed"]
VARIABLES = {
    # Sanitizers and building the standard library are unstable options.
    "RUSTC_BOOTSTRAP": "1",
    "RUSTFLAGS": "-Zsanitizer=thread",
    "CFLAGS": "-fsanitize=thread",
    "CARGO_PROFILE_DEV_OPT_LEVEL": "1",
    "CARGO_PROFILE_DEV_DEBUG": "line-tables-only",
    "CARGO_INCREMENTAL": "0",
}


@dataclass
class Build:
    server: Path
    embedding_tests: Path
    library: Path
    runtime: Path

    def compile(self, source, folder):
        """The C compiler's own runtime may be too old for Rust's code."""
        program, unit = folder / source.stem, folder / f"{source.stem}.o"
        includes = [f"-I{ROOT / 'include'}", *output("pkg-config", "--cflags", "sqlite3").split()]
        subprocess.run(["cc", "-c", "-D_GNU_SOURCE", "-O1", "-fsanitize=thread", *includes, "-o", unit, source], check=True)
        runtime = ["-Wl,--whole-archive", self.runtime, "-Wl,--no-whole-archive"]
        subprocess.run(["cc", "-o", program, unit, *runtime, self.library, "-lm", "-ldl", "-lpthread"], check=True)
        return program


def output(*command, **options):
    return subprocess.check_output(command, cwd=ROOT, text=True, **options).strip()


@pytest.fixture(scope="session")
def sanitized(online):
    host, sysroot = output("rustc", "--print", "host-tuple"), Path(output("rustc", "--print", "sysroot"))
    runtime = next(sysroot.glob(f"lib/rustlib/{host}/lib/librustc-*_rt.tsan.a"), None)
    if not runtime:
        raise Missing("this compiler has no ThreadSanitizer")
    with online():
        install = '[ -d "$0/lib/rustlib/src" ] || rustup component add rust-src'
        if subprocess.call(["flock", sysroot, "sh", "-c", install, sysroot], cwd=ROOT):
            raise Missing("the component rust-src cannot be installed")
        place = ["--target", host, "--target-dir", TARGET / "thread-sanitizer", "--message-format=json-render-diagnostics"]
        messages = output("cargo", "build", "--locked", "-Zbuild-std", *place, *PACKAGES, *TARGETS, env={**os.environ, **VARIABLES})
    artifacts = [it for it in map(json.loads, messages.splitlines()) if "filenames" in it]
    programs = {it["target"]["name"]: Path(it["executable"]) for it in artifacts if it["executable"]}
    [library] = [Path(name) for it in artifacts for name in it["filenames"] if name.endswith("libtest_library.a")]
    return Build(programs["dqlite-node"], programs["embed"], library, runtime)


@pytest.fixture
def options(folder):
    """A process that is killed has no exit status, so all reports go to files. The sanitizer looks for addr2line in PATH."""
    # Tokio passes these to its driver's thread through epoll, where the sanitizer misses the order.
    (folder / "known").write_text("race:tokio::runtime::io::scheduled_io::ScheduledIo\n")
    return {"PATH": os.environ["PATH"], "TSAN_OPTIONS": f"log_path={folder}/report exitcode=0 suppressions={folder}/known"}


def reports(folder):
    return "".join(path.read_text() for path in folder.glob("report.*"))


def test_a_race_within_the_library_is_reported(sanitized, folder, options):
    run_script(sanitized.compile(Path(__file__).with_name("race.c"), folder), folder / "one", folder / "two", **options)
    assert "data race" in reports(folder)
    assert "dqlite_node_create" in reports(folder)


def test_the_lifecycles_of_the_c_api_have_no_race(sanitized, folder, options, size):
    program = sanitized.compile(ROOT / "ffi-tests/lifecycles.c", folder)
    run_script(program, TMPDIR=str(folder), DQLITE_TEST_LIFECYCLES=str(size("lifecycles", 300)), **options)
    assert not reports(folder), reports(folder)


def test_embedded_threads_have_no_race(sanitized, folder, options):
    # The sanitizer cannot follow a child that starts threads after a fork.
    run_script(sanitized.embedding_tests, "--skip", "processes::", TMPDIR=str(folder), **options)
    assert not reports(folder), reports(folder)


def test_busy_servers_have_no_race(sanitized, folder, options, seed, size):
    with Cluster(NodeProgram([sanitized.server], {**options, "TMPDIR": str(folder)}, folder), folder=folder) as cluster:
        cluster.grow(3, "--memory", "16M", "--pages", "write", "--archive", f"{folder}/archive")
        busy, end = BusyCluster(cluster, seed), time.monotonic() + size("seconds", 120)
        with busy.clients():
            while time.monotonic() < end:
                time.sleep(2)
                busy.disturb(SERVER_STEPS)
        for node in cluster:
            node.stop()
    assert not reports(folder), reports(folder)
    assert busy.requests() >= 100
    assert not busy.wrong_sums()
