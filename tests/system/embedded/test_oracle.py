"""Random transactions on an embedded node give the results of plain SQLite. `make soak PART=embedded` runs more."""

import subprocess

import pytest
from harness import ROOT


@pytest.mark.parametrize(("variant", "seconds"), [("default", 10), ("memory-budget", 5)])
def test_an_embedded_node_agrees_with_plain_sqlite(examples, dist, variant, seconds):
    command = [ROOT / "tests/system/oracle/run", dist, "--embedded", examples / "liboracle_host.so", "--shrink-seconds=0"]
    subprocess.run([*command, f"--variant={variant}", f"--seconds={seconds}"], check=True, timeout=600)
