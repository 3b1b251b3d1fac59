"""The runner fails when it should, and says how to repeat a failure."""

import os
import re
import shutil
import subprocess
import sys

import pytest
from harness import ROOT, Failure, Unavailable, retry, short_soak, until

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
SOAK_SAMPLES = """
@pytest.mark.soak
@pytest.mark.parametrize("variant", "abc")
def test_varied(variant):
    pass

@pytest.mark.soak
@pytest.mark.special_build("make packages")
def test_packaged():
    assert False
"""


@pytest.fixture
def run(folder):
    (folder / "test_samples.py").write_text(SAMPLES)
    shutil.copy(ROOT / "tests/system/conftest.py", folder)

    def run(*options, ci=""):
        environment = {**os.environ, "CI": ci, "DQLITE_TEST_NO_SKIPS": "", "DQLITE_TEST_SKIPS": str(folder / "skips"), "TMPDIR": str(folder)}
        command = [sys.executable, "-m", "pytest", f"--config-file={ROOT}/pyproject.toml", "--rootdir=.", "--confcutdir=.", "test_samples.py", *options]
        return subprocess.run(command, cwd=folder, env=environment, capture_output=True, text=True, check=False)

    return run


def test_a_name_that_matches_nothing_fails(run):
    assert run("-k", "misspelt", "--numprocesses=1").returncode == pytest.ExitCode.NO_TESTS_COLLECTED


def test_a_misspelt_marker_fails(run):
    done = run("-m", "check and not smok")
    assert done.returncode == pytest.ExitCode.USAGE_ERROR and "smok" in done.stderr


@pytest.mark.parametrize(
    ("options", "stale"),
    [
        (["-k", "longest or misspelt", "--numprocesses=1"], "-k misspelt"),
        (["-k", "longest and not misspelt"], "-k misspelt"),
        (["-k", "longest", "test_other.py"], "test_other.py"),
    ],
    ids=["one_of_two_names", "exclusions", "path"],
)
def test_a_part_of_a_selection_that_matches_nothing_fails(run, folder, options, stale):
    (folder / "test_other.py").write_text("def test_other(): pass")
    done = run(*options)
    assert done.returncode != 0 and f"no scenario matches {stale}\n" in done.stdout and "passed" not in done.stdout


def test_a_filter_of_rust_tests_that_matches_nothing_fails(folder):
    program = folder / "program"
    program.write_text('#!/bin/sh\ncase "$*" in *--list) printf "a::one: test\\nb::two: test\\n\\n2 tests\\n" ;; *) echo "$@"; exit 7 ;; esac\n')
    program.chmod(0o755)

    def run(words):
        done = subprocess.run([ROOT / "tools/rust_filters.py", program, *words.split()], capture_output=True, text=True, check=False)
        return done.returncode, (done.stdout + done.stderr).strip()

    for words in "a:: two", "test --test client -- --test-threads 1 a:: --skip two", "--exact a::one":
        assert run(words) == (7, words)
    for words, stale in ("a:: c::", "c::"), ("test -- a:: --skip c:: --skip=d::", "c::, d::"), ("--exact a::", "a::"):
        assert run(words) == (1, f"rust_filters: none of 2 tests matches {stale}")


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


def test_the_short_soak_has_what_its_table_takes():
    short = {f"tests/system/short.py::test_{number}" for number in range(3)}
    names = [*short, "tests/system/long.py::test", "tests/system/short.py::idle"]
    assert short_soak.short(names, "# A comment.\nleave *idle\ntake short.py::test_0\ntake short.py::*\n") == short
    with pytest.raises(Failure, match="renamed.py"):
        short_soak.short(names, "take renamed.py::*")


def test_one_variant_of_each_function_avoids_those_of_ci_and_known_faults():
    soak_only = ["plain", "mixed[a]", "mixed[b]", "mixed[c-c]", "idle[a]", "idle[c-c]"]
    scenarios = {f"tests/system/{name}": name in soak_only for name in [*soak_only, "mixed[shipped]", "shipped"]}
    table = "# A comment.\nleave idle*\nleave *c-c*\ntake *a*\n"
    chosen = [short_soak.one_variant_each(scenarios, table, seed) for seed in range(20)]
    assert all(len(it) == 4 for it in chosen)
    assert set().union(*chosen) == {f"tests/system/{name}" for name in ("plain", "mixed[a]", "mixed[b]", "idle[a]", "shipped")}
    narrowed = {name: scenarios[name] for name in reversed(scenarios) if "mixed" in name}
    assert all(short_soak.one_variant_each(narrowed, table, seed) < it for seed, it in enumerate(chosen))


def test_once_runs_each_function_of_the_soak_and_names_those_that_it_leaves(run, folder):
    (folder / "test_samples.py").write_text(SAMPLES + SOAK_SAMPLES)
    done = run("--once", "--numprocesses=1", "-ra", "--no-fold-skipped", ci="true")
    assert done.returncode == 0 and " 1 passed, 1 skipped in " in done.stdout
    assert re.search(r"test_packaged .*left to `make packages`", done.stdout)
    assert " 1 failed, 3 passed, " in run("-m", "soak").stdout


def test_a_wait_takes_no_empty_result_for_success():
    results = iter([False, None, 0, [], "", [0]])
    assert until("a row", lambda: next(results)) == [0]


def test_a_retry_ends_with_any_result_but_refuses_a_condition():
    failures = [Unavailable("no leader")] * 2

    def action():
        if failures:
            raise failures.pop()
        return []

    assert retry("a query", action) == [] and not failures
    with pytest.raises(TypeError):
        retry("a condition", lambda: False)
