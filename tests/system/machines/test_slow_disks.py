"""Slow disks delay writes, and fail none."""

import pytest
from harness import Failure, until


@pytest.mark.lasts(25)
def test_a_write_outlasts_a_stall_of_all_disks(machines):
    nodes = machines.grow(3)
    machines.wait_until_healthy()
    machines.execute("CREATE TABLE IF NOT EXISTS t(a)")
    reader = machines.leader().open("app")
    for node in nodes:
        machines.hang_disk(node)
    write = machines.launch("sql", "app", "INSERT INTO t VALUES(1)")
    # A leader whose disk alone hangs has left by then.
    with pytest.raises(Failure, match="waited"):
        until("the write", lambda: not write.is_running(), seconds=14)
    assert reader.query("SELECT a FROM t") == []
    for node in nodes:
        machines.resume_disk(node)
    assert write.wait() == 0
    assert reader.query("SELECT a FROM t") == [[1]]
