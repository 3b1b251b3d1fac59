"""The SQL shell with leaders of the C library."""

import subprocess

from deployment import Deployment, expect, expect_failure
from harness import ROOT, Library, free_address, skip

ANALYZABLE = "CREATE INDEX i ON t(a); SELECT * FROM t WHERE a = 1"
# Each with a query that shows its effect.
WORKING = {
    "ALTER TABLE t ADD b DEFAULT 1 CHECK(b > 0)": "SELECT b FROM t",
    f"{ANALYZABLE}; PRAGMA optimize; ANALYZE": "SELECT count(*) FROM sqlite_stat1",
    f"{ANALYZABLE}; BEGIN; PRAGMA optimize(2); COMMIT; ANALYZE": "SELECT count(*) FROM sqlite_stat1",
}
WITH_ROWS = ["UPDATE t SET a = a + 1 RETURNING a", "PRAGMA count_changes = 1; UPDATE t SET a = a + 1"]


def check_release(site: Deployment, suite: str, address: str) -> None:
    for number, sql in enumerate([*WORKING, *WITH_ROWS]):
        database = f"d{number}"
        site.sql(address, "CREATE TABLE t(a); INSERT INTO t VALUES(1)", database)
        done = site.program.run("sql", "--servers", address, database, sql)
        # That release cannot return rows from a write.
        is_refused = suite == "trixie" and sql in WITH_ROWS
        expect(done.returncode, int(is_refused), f"{suite}: {sql}: {done.stderr}")
        effect = WORKING.get(sql, "SELECT a - 1 FROM t")
        expect(site.sql(address, f"CREATE TABLE later(a); {effect}", database), ["0" if is_refused else "1"], f"{suite}: {sql}")
    site.sql(address, "CREATE TABLE t(a)")
    for sql in ("PRAGMA journal_mode = DELETE", "PRAGMA main.page_size(1024)"):
        expect_failure(site.program.run("sql", "--servers", address, "app", sql), "leave out PRAGMA")
    site.sql(address, "BEGIN IMMEDIATE; PRAGMA delete_database; COMMIT")
    expect(site.sql(address, "SELECT count(*) FROM sqlite_master"), ["0" if suite == "sid" else "1"], f"{suite}: tables")


def the_shell_crashes_no_c_leader(site: Deployment) -> None:
    for suite in ("sid", "trixie", "bookworm"):
        if subprocess.run([ROOT / "tools/fetch-c-library", suite], capture_output=True, check=False).returncode:
            skip(f"the shell with {suite}", "its packages cannot be fetched")
            continue
        with Library(suite, site.folder).start(site.folder / suite, free_address()) as node:
            check_release(site, suite, node.address)


SCENARIOS = [the_shell_crashes_no_c_leader]
