"""A node with a memory budget beside the C library, below and above the 500 MiB from which its snapshots are page tables."""

import pytest
from harness import Failure


@pytest.mark.shipped
@pytest.mark.on_disk
@pytest.mark.lasts(120)
def test_c_follows_a_large_node_and_takes_its_directory_after_the_way_back(cluster, libraries):
    ours, new, old = map(libraries, ("ours", "sid", "bookworm"))
    cluster.patience = 240

    def fill(first, end):
        for row in range(first, end):
            cluster.execute("INSERT OR IGNORE INTO t(rowid, a) VALUES(?, randomblob(1 << 20))", [row])

    def rows_on(number):
        """The node leads, and reads all pages."""
        return cluster.on_node(lambda node: node.open("app").query("SELECT sum(length(substr(a, -1))) FROM t"), number)[0][0]

    def restart(library, memory="16"):
        cluster.kill(1)
        cluster.start(1, host=library, environment={"LIBDQLITE_MEMORY_MIB": memory})

    cluster.add(host=ours, environment={"LIBDQLITE_MEMORY_MIB": "16"})
    cluster.execute("CREATE TABLE t(a)")
    fill(0, 80)
    restart(new)
    assert rows_on(1) == 80, "C starts on the directory below 500 MiB"
    restart(ours)
    cluster.add(host=new)
    fill(80, 580)
    # 1.18.7 takes no snapshot of this size.
    cluster.transfer(1)
    cluster.add(host=old)
    assert rows_on(3) == 580, "C 1.11 has got the pages of a page table"
    assert rows_on(2) == 580, "C 1.18 has followed beyond 500 MiB"
    for library in (new, old):
        with pytest.raises(Failure, match="exited with"):
            restart(library)
    restart(ours)
    assert rows_on(1) == 580, "both have refused the directory, and done no harm"
    # A C leader that is elected while node 1 is down may send it the whole log in one message, which 1.18.7 refuses for ever.
    # Without node 3, every election needs node 1.
    cluster.kill(3)
    for library in (ours, new, old):
        restart(library, "0")
        assert rows_on(1) == 580, f"{library.name} starts after the way back"
