"""The SQL shell with leaders of the C library."""


import pytest
from harness import Library

ANALYZABLE = "CREATE INDEX i ON t(a); SELECT * FROM t WHERE a = 1"
# Each with a query that shows its effect.
WORKING = {
    "ALTER TABLE t ADD b DEFAULT 1 CHECK(b > 0)": "SELECT b FROM t",
    f"{ANALYZABLE}; PRAGMA optimize; ANALYZE": "SELECT count(*) FROM sqlite_stat1",
    f"{ANALYZABLE}; BEGIN; PRAGMA optimize(2); COMMIT; ANALYZE": "SELECT count(*) FROM sqlite_stat1",
}
WITH_ROWS = ["UPDATE t SET a = a + 1 RETURNING a", "PRAGMA count_changes = 1; UPDATE t SET a = a + 1"]


@pytest.mark.parametrize("suite", [pytest.param("sid", marks=pytest.mark.full), "trixie", "bookworm"])
def test_the_shell_crashes_no_c_leader(cluster, debian, suite: str) -> None:
    debian(suite)
    address = cluster.add(host=Library(suite, cluster.folder)).address
    for number, sql in enumerate([*WORKING, *WITH_ROWS]):
        database = f"d{number}"
        cluster.program.sql(address, "CREATE TABLE t(a); INSERT INTO t VALUES(1)", database)
        done = cluster.program.run("sql", "--servers", address, database, sql)
        # That release cannot return rows from a write.
        is_refused = suite == "trixie" and sql in WITH_ROWS
        assert done.returncode == int(is_refused), f"{suite}: {sql}: {done.stderr}"
        effect = WORKING.get(sql, "SELECT a - 1 FROM t")
        assert cluster.program.sql(address, f"CREATE TABLE later(a); {effect}", database) == ["0" if is_refused else "1"], f"{suite}: {sql}"
    cluster.program.sql(address, "CREATE TABLE t(a)")
    for sql in ("PRAGMA journal_mode = DELETE", "PRAGMA main.page_size(1024)"):
        cluster.program.refuse("leave out PRAGMA", "sql", "--servers", address, "app", sql)
    cluster.program.sql(address, "BEGIN IMMEDIATE; PRAGMA delete_database; COMMIT")
    assert cluster.program.sql(address, "SELECT count(*) FROM sqlite_master") == ["0" if suite == "sid" else "1"], f"{suite}: tables"
