"""Python's `Blob.close()` commits outside a transaction, and discards the result."""

import sys
from pathlib import Path

import pytest
from embedded.failovers import check_acknowledged_rows


@pytest.mark.soak
def test_closed_blobs_are_kept_when_leaders_are_killed(site, server, folder, size):
    server.environment["PYTHONPATH"] = str(site)
    check_acknowledged_rows([sys.executable, Path(__file__).parent / "programs/blob_writer.py"], server, folder, size("kills", 12))
