"""A transaction of a SQLite program that is too large for a member with the C library."""

import pytest
from programs.support import PAGES, Programs


@pytest.mark.soak
def test_a_program_is_told_which_member_limits_its_transaction(cluster, c_host, c_library, dist):
    programs = Programs(cluster, dist)
    cluster.grow(2, host=c_host, environment={**PAGES, "LIBDQLITE_MEMORY_MIB": "64"})
    cluster.add(host=c_library)
    cluster.transfer(1)
    rows = "WITH s(i) AS (VALUES (1) UNION ALL SELECT i + 1 FROM s LIMIT 500) INSERT INTO t SELECT zeroblob(1 << 20) FROM s"
    done = programs.run("sqlite3", programs.stub("app"), text=f"CREATE TABLE t(a);\n{rows};\nPRAGMA dqlite_status;\nINSERT INTO t VALUES (1);\n")
    for place in done.stdout, done.stderr:
        assert "transaction too large" in place and "runs the C library" in place
    assert cluster.query("SELECT count(*) FROM t") == [[1]]
