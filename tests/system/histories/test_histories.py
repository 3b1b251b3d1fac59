"""Random transactions on a cluster under all kinds of faults are strictly serialisable. `run --help` describes an episode."""

import math
import os

import pytest
from harness import ROOT, Failure, Missing
from harness.probes import has_seeded_bugs
from harness.scripts import run_script

pytestmark = [pytest.mark.serial, pytest.mark.on_disk]

HERE = ROOT / "tests/system/histories"
SHORT = {
    "no_delay": "--seconds 12",
    "lease": "--seconds 3 --delay 4 --reads lease",
    "quorum": "--seconds 3 --delay 4 --reads quorum",
}
LONG = {"no_delay": "", "lease": "--delay 10", "quorum": "--delay 4 --reads quorum", "mixed": "--delay 2 --reads mixed"}
# The C library, and the last release.
OTHERS = ["sid", "last"]
IN_PARTS = {"LIBDQLITE_TEST_CACHE_PAGES": "16", "LIBDQLITE_TEST_PART_PAGES": "1"}


@pytest.fixture
def run(dist, folder, seed):
    return lambda *options, **variables: run_script(HERE / "run", dist, "--dir", folder, "--seed", seed, *options, **variables)


@pytest.fixture
def episodes(size):
    """An episode takes a minute. The long scenarios share them."""
    return math.ceil(size("episodes", 240) / (len(LONG) + len(OTHERS) + 1))


@pytest.mark.shipped
def test_the_checker_finds_known_anomalies():
    run_script(HERE / "checker_test.py")


def test_a_seeded_bug_is_found(run, dist):
    if not has_seeded_bugs(dist / "libdqlite.so.0"):
        raise Missing("the library has no seeded bugs")
    run("--seconds", 3, "--nodes", 3, "--unchecked-reads")


@pytest.mark.parametrize("fault", ["provisional-answers", "unconfirmed-under-lock"])
def test_wrong_answers_in_transactions_that_never_commit_are_found(run, dist, fault):
    if not has_seeded_bugs(dist / "libdqlite.so.0"):
        raise Missing("the library has no seeded bugs")
    run("--nodes", 3, "--finds", fault, "--latency", 100)


@pytest.mark.shipped
def test_planted_stale_reads_are_found(run):
    """Whether a read on a follower is stale is up to chance, so a short episode may have none to find."""
    options = "--nodes", 3, "--seconds", 5, "--plant", "--delay", 20
    try:
        run(*options)
    except Failure:
        run(*options, "--seconds", 20, "--first", 1)


@pytest.mark.shipped
@pytest.mark.parametrize("kind", SHORT)
def test_a_short_history(run, kind):
    run("--nodes", 3, *SHORT[kind].split())


@pytest.mark.shipped
def test_a_history_with_a_small_cache(run):
    run("--seconds", 12, "--nodes", 3, LIBDQLITE_TEST_CACHE_PAGES="16")


@pytest.mark.shipped
def test_a_history_with_transactions_in_parts(run):
    run("--seconds", 12, "--nodes", 3, **IN_PARTS)


@pytest.mark.soak
def test_long_histories_with_transactions_in_parts(run, episodes):
    run("--episodes", episodes, "--delay", 2, **IN_PARTS)


@pytest.mark.soak
@pytest.mark.parametrize("kind", LONG)
def test_long_histories(run, episodes, kind):
    run("--episodes", episodes, *LONG[kind].split())


@pytest.mark.soak
@pytest.mark.parametrize("other", OTHERS)
def test_rolling_upgrades_and_back(run, episodes, debian, earlier_release, other):
    if other == "sid":
        debian(other)
    else:
        other = earlier_release(other, "shared", os.environ.get("PROFILE", "release"))
    run("--episodes", episodes, "--delay", 2, "--other", other)
