"""The loadable library: its file, its SQL functions, and the manual's examples."""

import os
import re
import subprocess

import pytest
from harness import ROOT, free_address, require

PAGE = ROOT / "docs/coding/other-languages.md"


@pytest.mark.check
@pytest.mark.shipped
def test_it_needs_only_the_c_runtime_and_exports_only_its_entry_points(loadable):
    def output(*command):
        return subprocess.check_output([*command, loadable], text=True)

    assert output("nm", "--dynamic", "--defined-only").split()[2::3] == ["sqlite3_dqliteembed_init", "sqlite3_dqliteembed_load_next"]
    assert "sqlite" not in output("nm", "--dynamic", "--undefined-only")
    needed = set(re.findall(r"NEEDED +lib(\w+)", output("objdump", "--private-headers")))
    assert {"c"} <= needed <= {"c", "m", "dl", "rt", "util", "pthread", "gcc_s"}


def test_the_positions_in_the_table_of_functions_are_those_of_sqlite():
    positions = re.findall(r'\(c"sqlite3_(\w+)", (\d+)\)', (ROOT / "crates/dqlite-vfs-core/src/sqlite/extension_table.rs").read_text())
    assert positions
    checks = [f'_Static_assert(offsetof(sqlite3_api_routines, {name}) == {at} * sizeof(void *), "{name}");' for name, at in positions]
    source = "\n".join(["#include <stddef.h>", "#include <sqlite3ext.h>", *checks])
    subprocess.run(["cc", "-fsyntax-only", "-xc", "-"], input=source, text=True, check=True)


def test_the_example_in_c(loadable):
    shown = re.search(r"```c\n(.*?)```", PAGE.read_text(), re.S)[1]
    assert " ".join(shown.split()) in " ".join((ROOT / "examples/loadable/visits.c").read_text().split())
    subprocess.run(["debian/tests/loadable", loadable.parent], cwd=ROOT, check=True)


@pytest.mark.soak
def test_the_example_in_ruby(loadable, folder):
    require("ruby")
    command = ["ruby", "-e", re.search(r"```ruby\n(.*?)```", PAGE.read_text(), re.S)[1]]
    environment = {**os.environ, "LD_LIBRARY_PATH": str(loadable.parent)}
    assert [subprocess.check_output(command, cwd=folder, env=environment, text=True, timeout=300) for _ in range(2)] == ["1\n", "2\n"]


def test_no_schema_stub_or_other_connection_starts_a_node(python):
    python("""
        CALL, INSERT = "dqlite_start('unwanted')", "INSERT INTO t VALUES ('unwanted')"
        for number, (schema, statement) in enumerate([
            (f"CREATE VIEW v AS SELECT {CALL}", "SELECT * FROM v"),
            (f"CREATE TABLE t (a); CREATE TRIGGER r AFTER INSERT ON t BEGIN SELECT {CALL}; END", INSERT),
            (f"CREATE TABLE t (a CHECK ({CALL}))", INSERT),
            (f"CREATE TABLE t (a DEFAULT ({CALL}))", "INSERT INTO t DEFAULT VALUES"),
            (f"CREATE TABLE t (a, b AS ({CALL}) STORED)", INSERT),
            (f"CREATE TABLE t (a); CREATE INDEX i ON t ({CALL})", INSERT),
            ("CREATE VIRTUAL TABLE t USING fts4 (a, compress=dqlite_start, uncompress=dqlite_start)", INSERT),
            ("CREATE TABLE t (a)", f"CREATE TEMP TRIGGER r AFTER INSERT ON t BEGIN SELECT {CALL}; END; {INSERT}"),
            ("", f"CREATE TEMP VIEW v AS SELECT {CALL}; SELECT * FROM v"),
        ]):
            script, calls = f"ATTACH '{number}.db' AS other; {statement}", []
            for name, sql in [(f"{number}.db", schema), (":memory:", script)]:
                db = sqlite3.connect(name)
                db.create_function("dqlite_start", 1, lambda text: calls.append(text) or 1, deterministic=True)
                db.executescript(sql)
            assert calls, f"an ordinary function is called: {schema}"
            failure(loading_connection()[0].executescript, script)
            assert not os.path.exists("unwanted"), schema

        with Node("data") as node:
            path = node.database("app")
            for db in node.connect("app"), sqlite3.connect(":memory:"):
                assert "no such function" in str(failure(db.execute, f"SELECT {CALL}"))
        failure(lambda: sqlite3.connect(path).execute("CREATE TABLE t (a)"))
        assert not Node("data").attached
    """)


def test_errors_begin_with_their_kind(python):
    python("""
        _, sql = loading_connection()
        assert sql("dqlite_start('data')") == 1
        for expression, start in {
            "dqlite_start()": "misuse: expected dqlite_start(directory [, options])",
            "dqlite_start(NULL)": "misuse: directory: expected text, found NULL",
            "dqlite_start(zeroblob(70000))": "misuse: expected an argument of at most 65536 bytes",
            "dqlite_start('')": "directory: ",
            "dqlite_start('a' || char(0))": "directory: ",
            "dqlite_start('.')": "directory: ",
            "dqlite_start('a', '[]')": "invalid-option: options: expected a JSON object",
            '''dqlite_start('a', '{"adress": 1}')''': "invalid-option: expected one of the options",
            '''dqlite_start('a', '{"peers": [{}]}')''': "invalid-option: peers: ",
            '''dqlite_start('a', '{"timeout": -1}')''': "invalid-option: timeout: ",
            '''dqlite_database(1, 'app', '{"stale": -1}')''': "invalid-option: ",
            "dqlite_database(1, 'app-wal')": "invalid-name: ",
            "dqlite_database(1, x'ff')": "misuse: name: expected UTF-8",
            "dqlite_health(1.5)": "misuse: node: expected a whole number",
            "dqlite_stop(99)": "misuse: node: expected a result of dqlite_start",
            "dqlite_ready(1, -1)": "misuse: seconds: ",
            "dqlite_async('async', 'stop', 1)": "misuse: expected start, stop",
            "dqlite_await(99, 0)": "misuse: call: ",
        }.items():
            assert (text := str(failure(sql, expression))).startswith(start), (expression, text)
        assert not os.path.exists("a")
        assert [sql("dqlite_stop(1.0)"), sql("dqlite_stop('1')")] == [1, 0]
        assert str(failure(sql, "dqlite_health(1)")).startswith("stopped: ")
    """)


def test_a_cancelled_start_leaves_no_node(python):
    program = """
        _, sql = loading_connection()
        waiting = sql("dqlite_async('start', 'a', ?)", json.dumps({"address": sys.argv[1], "peers": sys.argv[1:]}))
        assert sql("dqlite_await(?, 0)", waiting) is None
        started = sql("dqlite_async('start', 'b')")
        serves = lambda: subprocess.run(["dqlite-node", "status", "--data", "b"], capture_output=True).returncode == 0
        until(serves)
        for call in waiting, started:
            assert sql("dqlite_cancel(?)", call) == 1
            assert str(failure(sql, "dqlite_await(?, 1e999)", call)).startswith("cancelled: ")
            assert sql("dqlite_cancel(?)", call) == 0
        assert not Node("b").attached
        # The exit ends this one.
        sql("dqlite_async('start', 'a', ?)", json.dumps({"address": sys.argv[1], "peers": sys.argv[1:]}))
    """
    python(program, free_address(), free_address())
