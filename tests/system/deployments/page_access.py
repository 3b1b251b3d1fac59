"""`--pages`, as an unchanged program meets it under dqlite-run."""

import subprocess

from deployment import Deployment, expect, expect_failure
from harness import free_address

INSERT = """import sqlite3; db = sqlite3.connect('app.db', isolation_level=None)
db.execute('CREATE TABLE IF NOT EXISTS t(a)'); db.execute('INSERT INTO t VALUES(1)')
print(*db.execute('SELECT count(*) FROM t').fetchone())"""


def programs_write_where_the_option_allows_it(site: Deployment) -> None:
    address = free_address()
    (site.folder / "app.db").write_text(f"dqlite://{address}/app?connect=1m\n")
    command, traced = [str(site.dist / "dqlite-run"), "python3", "-c", INSERT], {**site.program.environment, "DQLITE_TRACE": "1"}

    def insert(*options: str, **variables: str) -> subprocess.CompletedProcess[str]:
        with site.program.serve(site.folder / "data", address, *options, environment=variables):
            return subprocess.run(command, cwd=site.folder, env=traced, capture_output=True, text=True, timeout=120, check=False)

    expect_failure(insert("--address", address, "--new-cluster"), "dqlite-node with --pages write")
    expect(insert("--pages", "write").stdout, "1\n", "rows")
    expect(insert().stdout, "2\n", "rows with the stored option")
    expect_failure(insert("--pages", "read", LIBDQLITE_PAGES="write"), "only read pages")


SCENARIOS = [programs_write_where_the_option_allows_it]
