"""The gate repeats its failed seeds and refuses inputs that change, and the search can be resumed."""

import json
import os
import re
import subprocess

import pytest
from harness import ROOT


def run(*command, **variables):
    environment = {name: value for name, value in os.environ.items() if not name.startswith(("DQLITE_TEST_", "MAKE"))}
    return subprocess.run(command, cwd=ROOT, env=environment | variables, capture_output=True, text=True, check=False)


def script(path, text):
    path.write_text(f"#!/bin/sh\n{text}\n")
    path.chmod(0o755)
    return str(path)


@pytest.fixture
def search(folder):
    """Runs the search on three stages. The stage `bad` fails until the file `mended` exists."""
    make = script(folder / "make", f'case $2 in full-stages) echo good bad late ;; *) echo "ran $2 $3"; [ $2 != full-bad -o -e {folder}/mended ] ;; esac')
    variables = {"MAKE": make, "CARGO_TARGET_DIR": str(folder)}
    return lambda *stages, seed="", amount="100": run(ROOT / ".ci/stages", "run", *stages, **variables, DQLITE_TEST_SEED=seed, DQLITE_TEST_AMOUNT=amount)


def table(done):
    return dict(re.findall(r"^(good|bad|late) +(ok|FAILED|not run)", done.stdout, re.MULTILINE))


def test_the_search_prints_its_seed_and_goes_on_after_a_failure(search):
    done = search()
    seed = re.match(r"=== DQLITE_TEST_SEED=(\d+) .ci/run full\n", done.stdout)[1]
    assert re.findall(r"^ran (.*)", done.stdout, re.MULTILINE) == [f"full-{stage} SEED={seed}" for stage in ("good", "bad", "late")]
    assert done.returncode == 1 and table(done) == {"good": "ok", "bad": "FAILED", "late": "ok"}
    assert done.stdout.endswith(f"to go on: DQLITE_TEST_SEED={seed} .ci/run full bad\n")


def test_the_search_can_be_resumed(search, folder):
    done = search("good", seed="7")
    assert done.returncode == 0 and table(done) == {"good": "ok", "bad": "not run", "late": "not run"}
    assert done.stdout.endswith("to go on: DQLITE_TEST_SEED=7 .ci/run full bad late\n")
    (folder / "mended").touch()
    done = search("bad", "late", seed="7")
    assert done.returncode == 0 and "ran full-good" not in done.stdout and done.stdout.endswith("all stages have passed\n")


def test_a_result_counts_only_for_its_sources(search, folder):
    search("good")
    result = folder / "logs/full/good"
    result.write_text(json.dumps(json.loads(result.read_text()) | {"sources": "others"}))
    assert table(search("late")) == {"good": "not run", "bad": "not run", "late": "ok"}


def test_a_failed_stage_keeps_its_seed_until_it_passes(search, folder):
    search("bad", seed="5")
    assert "ran full-bad SEED=5\n" in search("bad").stdout
    (folder / "mended").touch()
    assert "ran full-bad SEED=5\n" in search("bad", seed="6").stdout
    assert "ran full-bad SEED=6\n" in search("bad", seed="6").stdout


@pytest.mark.parametrize(("stage", "settings", "found"), [("god", {}, "god"), ("good", {"seed": "-1"}, "-1"), ("good", {"amount": "10"}, "10")])
def test_wrong_arguments_start_no_stage(search, stage, settings, found):
    done = search("late", stage, **settings)
    assert done.returncode == 2 and f"found '{found}'" in done.stderr and not done.stdout


def test_the_hosted_workflow_has_each_stage():
    (listed,) = re.findall(r"&& '(\[.*\])'", (ROOT / ".github/workflows/ci.yml").read_text())
    assert json.loads(listed) == run(ROOT / ".ci/run", "full", "list").stdout.split()


@pytest.mark.parametrize("command", ["fetch-c-library sid", "fetch-c-library incus", "debian-system sid", "debian-root sid FOLDER bash"])
def test_the_gate_refuses_debians_unstable_release(command, folder):
    tool, *words = command.replace("FOLDER", str(folder)).split()
    done = run(ROOT / "tools" / tool, *words, DQLITE_TEST_STABLE_ONLY="1", DQLITE_PEERS=str(folder))
    assert done.returncode == 2 and "expected a stable release in the gate" in done.stderr and not list(folder.iterdir())


def test_a_failed_seed_that_fails_again_or_has_lost_its_test_is_reported(folder):
    cargo = script(folder / "cargo", 'case "$*" in *--list) echo "a::one: test" ;; *) [ "$DQLITE_TEST_SEED $*" = "5 --offline -- one" ] ;; esac')
    lines = [f"DQLITE_TEST_SEED={seed} cargo test {name}" for seed, name in ((5, "one"), (6, "one"), (5, "renamed"))]
    (folder / "list").write_text("\n".join(["# A comment.", "", *lines, "test 'a b' = 'a b'"]))
    done = run(ROOT / "tools/failed-seeds", folder / "list", cargo, "--offline")
    assert re.findall(r"^FAILED (.*)", done.stdout, re.MULTILINE) == lines[1:]
    assert done.returncode == 1 and done.stdout.endswith("2 passed, 2 failed\n")


def test_any_release_of_debian_is_allowed_outside_the_gate():
    assert run(ROOT / "tools/debian-suite", "forky").returncode == 0
    assert run(ROOT / "tools/debian-suite", "forky", DQLITE_TEST_STABLE_ONLY="1").returncode == 2
