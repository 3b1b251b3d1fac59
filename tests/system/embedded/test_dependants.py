"""Crates outside the checkout that depend on its last commit. Each has a build of its own, without the project's lock file."""

import os
import re
import shutil
import subprocess
from pathlib import Path

import pytest
from harness import ROOT

pytestmark = pytest.mark.soak

SOURCES = Path(__file__).parent / "dependant"
TARGET = ROOT / os.environ.get("CARGO_TARGET_DIR", "target") / "dependants"
PROGRAM, LIBRARY = TARGET / "debug/dependant", TARGET / "debug/libdependant.so"
OLDEST_RUSQLITE = re.search(r'^rusqlite = \{ version = ">=([\d.]+)', (ROOT / "Cargo.toml").read_text(), re.MULTILINE)[1]


def output(*command, **options):
    return subprocess.check_output(command, text=True, timeout=3600, **options)


@pytest.fixture
def build(folder, online):
    """Takes the main source, and the arguments of each `cargo add`."""

    def cargo(*arguments):
        variables = {"CARGO_TARGET_DIR": str(TARGET), "CARGO_PROFILE_DEV_DEBUG": "false", "CARGO_INCREMENTAL": "0"}
        with online():
            output("cargo", *arguments, cwd=folder, env=os.environ | variables)

    def build(main, *dependencies):
        cargo("init", "--name=dependant", "--vcs=none")
        shutil.copy(SOURCES / main, folder / "src/main.rs")
        shutil.copy(SOURCES / "library.rs", folder / "src/lib.rs")
        shutil.copytree(SOURCES / "migrations", folder / "migrations")
        with (folder / "Cargo.toml").open("a") as manifest:
            manifest.write('[lib]\ncrate-type = ["cdylib"]\n')
        for dependency in dependencies:
            cargo("add", *dependency.split())
        cargo("add", "--git", ROOT.as_uri(), "dqlite-embed")
        cargo("build")

    return build


def run(folder, *arguments):
    """The program's output. The node has none."""
    done = subprocess.run([PROGRAM, *arguments], cwd=folder, capture_output=True, text=True, timeout=300, check=False)
    assert (done.returncode, done.stderr) == (0, "")
    return done.stdout


@pytest.mark.parametrize("rusqlite", ["rusqlite --features=backup,bundled", f"rusqlite@={OLDEST_RUSQLITE} --features=backup"], ids=["newest", "oldest"])
def test_rusqlite_with_the_programs_own_allocator_and_exports(build, folder, server, private_network, rusqlite):
    build("with_rusqlite.rs", rusqlite)
    assert ("libsqlite3.so" in output("readelf", "--dynamic", PROGRAM)) == ("bundled" not in rusqlite)
    assert [run(folder), run(folder)] == ["2 notes\n", "3 notes\n"]

    machines = ["10.0.0.1", "10.0.0.2", "10.0.0.3"]
    for machine in machines:
        output("ip", "address", "add", machine, "dev", "lo")
    server.require("certificate", "--dir", "certs", *machines)
    assert run(folder, "grow") == "4 notes\n"

    assert output("nm", "--dynamic", "--defined-only", "--format=just-symbols", LIBRARY).split() == ["dependant_starts"]
    assert "libdqlite" not in output("readelf", "--dynamic", LIBRARY)


def test_pools_and_migrations_of_sqlx_and_diesel(build, folder):
    sqlx = "sqlx --no-default-features --features=sqlite,runtime-tokio,migrate"
    diesel = "diesel --no-default-features --features=sqlite,r2d2"
    build("with_pools.rs", sqlx, diesel, "diesel_migrations", "tokio --features=macros,rt-multi-thread")
    assert [run(folder), run(folder)] == ["sqlx 100, Diesel 100\n", "sqlx 200, Diesel 200\n"]
