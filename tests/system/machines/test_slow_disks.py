"""Slow disks delay writes, and fail none."""

import pytest
from harness import Failure, compile_shim, slow_syncs, until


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


@pytest.mark.lasts(15)
@pytest.mark.full
def test_status_names_slow_disks_and_does_not_blame_the_network(cluster, folder):
    flag = folder / "slow"
    nodes = cluster.grow(3, environment=slow_syncs.variables(compile_shim(slow_syncs.SOURCE, folder), flag, seconds=2))
    cluster.wait_until_healthy()

    def names_all():
        status = cluster.status()
        return status["state"] == "healthy" and {line.split(" has a slow disk")[0] for line in status["slow_disks"]} == {it.address for it in nodes}

    with slow_syncs.slowed(flag):
        until("a healthy cluster with slow disks", names_all)
        cluster.kill(cluster.leader())
        printed = cluster.run("status", "--timeout", "1").stdout
    assert "although more than half of the voters answer: slow disks delay an election" in printed
    assert printed.count("has a slow disk: a sync took") == 2
