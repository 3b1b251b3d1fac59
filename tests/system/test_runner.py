"""The runner fails when it should, and says how to repeat a failure."""

import os
import re
import shutil
import subprocess
import sys

import pytest
from harness import ROOT

SAMPLES = """
import pytest
from harness import require

def test_failing(folder, seed):
    (folder / "node1.log").write_text("the last " + "words")
    assert False

def test_lacking():
    require("no-such-program")

@pytest.mark.lasts(10)
def test_long(size):
    assert size("rounds", 6) == 6

@pytest.mark.lasts(20)
def test_longest():
    pass
"""


@pytest.fixture
def run(folder):
    (folder / "test_samples.py").write_text(SAMPLES)
    shutil.copy(ROOT / "tests/system/conftest.py", folder)

    def run(*options, ci=""):
        environment = {**os.environ, "CI": ci, "DQLITE_TEST_SKIPS": str(folder / "skips"), "TMPDIR": str(folder)}
        command = [sys.executable, "-m", "pytest", f"--config-file={ROOT}/pyproject.toml", "--rootdir=.", "--confcutdir=.", "test_samples.py", *options]
        return subprocess.run(command, cwd=folder, env=environment, capture_output=True, text=True, check=False)

    return run


def test_a_name_that_matches_nothing_fails(run):
    assert run("-k", "misspelt", "--numprocesses=1").returncode == pytest.ExitCode.NO_TESTS_COLLECTED


def test_a_failure_shows_the_logs_and_the_command_with_its_seed(run):
    done = run("-m", "check", "-k", "failing", "--seed=17", "--libraries=other")
    assert done.returncode == 1 and "the last words" in done.stdout
    (command,) = [line for line in done.stdout.splitlines() if line.startswith("tools/scenarios ")]
    assert "--libraries=other --seed=17" in command and "test_samples.py::test_failing[seed17]" in command


def test_an_unlisted_skip_is_recorded_and_fails_in_ci(run, folder):
    assert run("-k", "lacking").returncode == 0
    assert "lacking: no-such-program not found" in (folder / "skips").read_text()
    assert run("-k", "lacking", ci="true").returncode == 1


def test_long_scenarios_start_first_and_take_sizes(run):
    output = run("-v", "--size=rounds=7").stdout
    assert re.findall(r"^test_samples.py::test_(\w+)", output, re.MULTILINE) == ["longest", "failing", "long", "lacking"]
    assert "assert 7 == 6" in output and "--size=rounds=7 test_samples.py::test_long" in output


def test_options_take_separate_values():
    command = [sys.executable, ROOT / "tools/scenarios", "--size", "kills=50", "--seed", "7", "--libraries", "docs", "--markers"]
    subprocess.run(command, stdout=subprocess.DEVNULL, check=True)
