"""The commands of the guide to migrating, while the C library leads."""

import re
import shlex

from harness import ROOT, retry
from manual.pages import section


def test_the_first_moved_node_becomes_the_leader(cluster, c_host, c_library):
    leader, moved, _ = cluster.grow(3, host=c_library)
    cluster.execute("CREATE TABLE t AS SELECT 42")
    cluster.transfer(leader)
    moved.kill()
    cluster.start(moved, host=c_host)
    transfer, status = (
        shlex.split(line.replace("/srv/demo/10.0.0.2:9001", str(moved.directory)).replace("10.0.0.2:9001", moved.address))
        for line in re.findall(r"^dqlite-node (.*)", section(ROOT / "docs/start/migrating.md", "A cluster"), re.M)
    )
    retry("the transfer", lambda: cluster.program.attempt(*transfer))
    assert cluster.leader() is moved
    rows = [line.split() for line in cluster.program.outcome(*status)[1].splitlines()]
    assert [row[0] for row in rows if row[1:2] == ["voter"] and row[-1].isdigit()] == [moved.address]
    assert cluster.query("SELECT * FROM t") == [[42]]
