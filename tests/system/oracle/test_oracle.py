"""Random interleaved transactions on a node give the results of plain SQLite. A failure prints a script for `run --replay`."""

import pytest
from harness import ROOT
from harness.scripts import run_script

RUN = ROOT / "tests/system/oracle/run"


@pytest.fixture
def run(dist, seed, sqlite_release):
    return lambda which, *options: run_script(RUN, dist, "--seed", seed, *([] if which == "system" else ["--sqlite", sqlite_release(which)[0]]), *options)


def test_a_node_agrees_with_the_systems_sqlite_on_a_few_seeds(run):
    run("system", "--seeds", 8)


@pytest.mark.shipped
@pytest.mark.serial
def test_planted_bugs_are_caught_and_a_node_agrees_with_the_systems_sqlite(run):
    run("system", "--seconds", 30, "--self-test")


@pytest.mark.shipped
@pytest.mark.serial
@pytest.mark.parametrize("which", ["oldest", "newest"])
def test_a_node_agrees_with_another_sqlite(run, which):
    run(which, "--seconds", 15)


@pytest.mark.soak
@pytest.mark.serial
@pytest.mark.parametrize("which", ["system", "oldest", "newest"])
def test_many_seeds(run, size, which):
    run(which, "--seconds", size("seconds", 1200), "--keep-going")
