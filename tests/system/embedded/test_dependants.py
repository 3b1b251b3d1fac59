"""Crates outside the checkout that depend on its last commit. Each has a build of its own, without the project's lock file."""

import os
import re
import shutil
import subprocess
from pathlib import Path

import pytest
from embedded.failovers import check_acknowledged_rows
from harness import ROOT

pytestmark = pytest.mark.soak

SOURCES = Path(__file__).parent / "dependant"
TARGET = ROOT / os.environ.get("CARGO_TARGET_DIR", "target") / "dependants"
LIBRARY = TARGET / "debug/libdependant.so"
OLDEST_RUSQLITE = re.search(r"^\| rusqlite \| ([\d.]+) to ", (ROOT / "docs/coding/rust.md").read_text(), re.MULTILINE)[1]


def output(*command, **options):
    return subprocess.check_output(command, text=True, timeout=3600, **options)


@pytest.fixture(scope="module")
def build(online, tmp_path_factory):
    """Takes the source of each program, and the arguments of each `cargo add`. Returns the folder with the programs."""

    def build(sources, *dependencies):
        crate = tmp_path_factory.mktemp("dependant")

        def cargo(*arguments):
            variables = {"CARGO_TARGET_DIR": str(TARGET), "CARGO_PROFILE_DEV_DEBUG": "false", "CARGO_INCREMENTAL": "0"}
            with online():
                output("cargo", *arguments, cwd=crate, env=os.environ | variables)

        cargo("init", "--lib", "--name=dependant", "--vcs=none")
        (crate / "src/bin").mkdir()
        shutil.copy(SOURCES / "library.rs", crate / "src/lib.rs")
        for source in sources:
            shutil.copy(SOURCES / source, crate / "src/bin")
        with (crate / "Cargo.toml").open("a") as manifest:
            manifest.write('[lib]\ncrate-type = ["cdylib"]\n')
        for dependency in dependencies:
            cargo("add", *dependency.split())
        cargo("add", "--git", ROOT.as_uri(), "dqlite-embed")
        cargo("build")
        return TARGET / "debug"

    return build


@pytest.fixture(scope="module")
def with_all_bindings(build):
    """The folder with the programs of one crate that has sqlx, Diesel, and the rusqlite that fits their SQLite."""
    sqlx = "sqlx --no-default-features --features=sqlite,runtime-tokio,migrate"
    diesel = "diesel --no-default-features --features=sqlite,r2d2,returning_clauses_for_sqlite_3_35"
    rusqlite = f"rusqlite@>={OLDEST_RUSQLITE} --no-default-features"
    return build(["with_pools.rs", "with_returning.rs"], sqlx, diesel, "diesel_migrations", "tokio --features=macros,rt-multi-thread", rusqlite)


def run(program, folder, *arguments):
    """The program's output. The node has none."""
    done = subprocess.run([program, *arguments], cwd=folder, capture_output=True, text=True, timeout=300, check=False)
    assert (done.returncode, done.stderr) == (0, "")
    return done.stdout


@pytest.mark.parametrize("rusqlite", ["rusqlite --features=backup,bundled", f"rusqlite@={OLDEST_RUSQLITE} --features=backup"], ids=["newest", "oldest"])
def test_rusqlite_with_the_programs_own_allocator_and_exports(build, folder, server, private_network, rusqlite):
    program = build(["with_rusqlite.rs"], rusqlite) / "with_rusqlite"
    assert ("libsqlite3.so" in output("readelf", "--dynamic", program)) == ("bundled" not in rusqlite)
    assert [run(program, folder), run(program, folder)] == ["2 notes\n", "3 notes\n"]

    machines = ["10.0.0.1", "10.0.0.2", "10.0.0.3"]
    for machine in machines:
        output("ip", "address", "add", machine, "dev", "lo")
    server.require("certificate", "--dir", "certs", *machines)
    assert run(program, folder, "grow") == "4 notes\n"

    assert output("nm", "--dynamic", "--defined-only", "--format=just-symbols", LIBRARY).split() == ["dependant_starts"]
    assert "libdqlite" not in output("readelf", "--dynamic", LIBRARY)


def test_pools_and_migrations_of_sqlx_and_diesel(with_all_bindings, folder):
    program = with_all_bindings / "with_pools"
    shutil.copytree(SOURCES / "migrations", folder / "migrations")
    assert [run(program, folder), run(program, folder)] == ["sqlx 100, Diesel 100\n", "sqlx 200, Diesel 200\n"]


@pytest.mark.parametrize("call", ["query_row", "fetch_one", "get_result"])
def test_a_call_that_takes_only_the_first_row_loses_none_when_leaders_are_killed(with_all_bindings, server, folder, size, call):
    check_acknowledged_rows([with_all_bindings / "with_returning", call], server, folder, size("kills", 12))
