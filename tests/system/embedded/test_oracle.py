"""Random transactions on an embedded node give the results of plain SQLite. `make soak PART=embedded` runs more."""

import subprocess

import pytest
from harness import ROOT
from harness.scripts import run_script


@pytest.mark.parametrize("variant", ["default", "memory-budget"])
def test_an_embedded_node_agrees_with_plain_sqlite(examples, dist, variant, seed, size):
    command = [ROOT / "tests/system/oracle/run", dist, "--embedded", examples / "liboracle_host.so", "--shrink-seconds=0"]
    subprocess.run([*command, f"--variant={variant}", f"--seed={seed}", f"--seeds={size('oracle-seeds', 10)}"], check=True, timeout=600)


@pytest.mark.soak
@pytest.mark.parametrize("which", ["memory-budget", "oldest", "newest"])
def test_many_seeds(examples, dist, size, sqlite_release, which):
    option = f"--variant={which}" if which == "memory-budget" else f"--sqlite={sqlite_release(which)[0]}"
    run_script(ROOT / "tests/system/oracle/run", dist, "--embedded", examples / "liboracle_host.so", "--seconds", size("seconds", 200), option)
