"""The checks of `crash` with the C library."""

import pytest
from crash.kills import Ledger
from crash.pauses import Pauses

pytestmark = [pytest.mark.shipped, pytest.mark.on_disk, pytest.mark.lasts(20)]


def test_each_library_opens_what_a_killed_one_left(cluster, libraries, chance):
    Ledger(cluster, [libraries(kind) for kind in ("ours", "bookworm", "sid")], chance).run(60)


def test_stale_reads_of_a_paused_c_leader_are_noticed(cluster, c_library, chance):
    pauses = Pauses(cluster, c_library, chance)
    # C serves a stale read only if that comes before it learns of its successor: in about three pauses of four. The run ends at the first.
    pauses.run(40)
    assert pauses.registers.stale
