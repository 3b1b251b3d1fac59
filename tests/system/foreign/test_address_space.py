"""A 32-bit node without settings serves more than its addresses hold. Takes 6 GiB of disk, and too long under qemu."""

from concurrent.futures import ThreadPoolExecutor

import pytest
from harness import Failure, retry

ROWS, ROW_BYTES = 270, 16 << 20
LONG = "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 100000) SELECT count(*) FROM n"
SQLITE_NOMEM = 7


@pytest.mark.soak
@pytest.mark.special_build("make platform-i386")
@pytest.mark.on_disk
def test_more_than_4_gib(cluster, foreign):
    node = cluster.add(host=foreign)
    # A thread for each would take 4 GiB of stacks.
    clients = [node.open("db") for _ in range(128)]
    with ThreadPoolExecutor(len(clients)) as pool:
        assert list(pool.map(lambda client: client.query(LONG), clients)) == [[[100000]]] * len(clients)

    client = node.open("db")
    client.execute("CREATE TABLE t(id INTEGER PRIMARY KEY, mark, data)")
    for row in range(ROWS):
        client.execute("INSERT INTO t VALUES(?1, 'row ' || ?1, zeroblob(?2))", [row, ROW_BYTES])
    node.kill()
    assert (node.directory / "pages").stat().st_size > 1 << 32
    cluster.start(node)
    client = retry("a leader", lambda: node.open("db"))
    assert client.query("SELECT mark, length(data) FROM t") == [[f"row {row}", ROW_BYTES] for row in range(ROWS)]
    for row in 0, ROWS // 2, ROWS - 10, ROWS - 1:
        assert client.query(f"SELECT data = zeroblob({ROW_BYTES}) FROM t WHERE id = {row}") == [[1]]

    # Each value is below SQLite's limit. Together they exceed the address space.
    with pytest.raises(Failure) as refusal:
        node.open("db").query("SELECT " + ", ".join(f"zeroblob({900_000_000 + n}) || x'00'" for n in range(5)))
    assert refusal.value.code == SQLITE_NOMEM
    assert client.query("SELECT count(*) FROM t") == [[ROWS]]
    node.stop()
