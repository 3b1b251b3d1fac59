"""The SQL shell on a leader that runs the C library."""

import pytest

pytestmark = pytest.mark.check


@pytest.fixture
def sql(cluster, c_library):
    cluster.add(host=c_library)
    cluster.execute("CREATE TABLE t(id INTEGER PRIMARY KEY, boss INTEGER REFERENCES t(id), share REAL)")
    return lambda text: cluster.run("sql", "app", text)


def test_a_failed_write_has_its_message(sql):
    done = sql("INSERT INTO t(id) VALUES(1), (1)")
    assert done.returncode == 1
    assert "UNIQUE constraint failed: t.id" in done.stderr


def test_an_imported_row_may_refer_to_a_much_later_one(cluster, sql, folder):
    (folder / "rows.csv").write_text("id,boss,share\n" + "".join(f"{number},1001,{number}.0\n" for number in range(1, 1002)))
    done = sql(f".import {folder}/rows.csv t")
    assert done.returncode == 0, done.stderr
    assert cluster.query("SELECT count(*), min(typeof(share)), sum(share = id) FROM t") == [[1001, "real", 1001]]
