"""Random transactions on an embedded node give the results of plain SQLite. `make soak PART=embedded` runs more."""

import subprocess

from harness import ROOT


def test_an_embedded_node_agrees_with_plain_sqlite(examples, dist):
    command = [ROOT / "tests/system/oracle/run", dist, "--embedded", examples / "liboracle_host.so", "--seconds=10", "--shrink-seconds=0"]
    subprocess.run(command, check=True, timeout=600)
