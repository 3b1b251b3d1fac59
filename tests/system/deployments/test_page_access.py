"""`--pages`, as an unchanged program meets it under dqlite-run."""

import subprocess

from harness import free_address

INSERT = """import sqlite3; db = sqlite3.connect('app.db', isolation_level=None)
db.execute('CREATE TABLE IF NOT EXISTS t(a)'); db.execute('INSERT INTO t VALUES(1)')
print(*db.execute('SELECT count(*) FROM t').fetchone())"""


def expect_failure(done: subprocess.CompletedProcess[str], reason: str) -> None:
    assert done.returncode == 1 and reason in done.stdout + done.stderr


def test_programs_write_where_the_option_allows_it(cluster, dist) -> None:
    address = free_address()
    (cluster.folder / "app.db").write_text(f"dqlite://{address}/app?connect=1m\n")
    command, traced = [str(dist / "dqlite-run"), "python3", "-c", INSERT], {**cluster.program.environment, "DQLITE_TRACE": "1"}

    def insert(*options: str, **variables: str) -> subprocess.CompletedProcess[str]:
        with cluster.program.serve(cluster.folder / "data", address, *options, environment=variables):
            return subprocess.run(command, cwd=cluster.folder, env=traced, capture_output=True, text=True, timeout=120, check=False)

    expect_failure(insert("--address", address, "--new-cluster"), "dqlite-node with --pages write")
    assert insert("--pages", "write").stdout == "1\n", "rows"
    assert insert().stdout == "2\n", "rows with the stored option"
    expect_failure(insert("--pages", "read", LIBDQLITE_PAGES="write"), "only read pages")
