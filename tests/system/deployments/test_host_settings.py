"""What a host sets on its connections holds as in the C library, or docs/reference/compatibility.md lists it."""

from pathlib import Path

import pytest
from harness import ROOT, Failure, compile_shim

PRAGMAS = {
    "analysis_limit": 7, "automatic_index": 0, "cache_size": -500, "cache_spill": 9999, "cell_size_check": 1, "foreign_keys": 0,
    "ignore_check_constraints": 1, "journal_size_limit": 7, "max_page_count": 5000, "mmap_size": 0, "recursive_triggers": 1,
    "reverse_unordered_selects": 1, "secure_delete": 0, "synchronous": 2, "temp_store": 2, "threads": 2,
}  # fmt: skip
SET_UP = """
CREATE TABLE t(a); CREATE TABLE chain(n); CREATE VIEW v AS SELECT 1;
CREATE TRIGGER again AFTER INSERT ON chain WHEN new.n < 20 BEGIN INSERT INTO chain VALUES(new.n + 1); END;
INSERT INTO t VALUES('a'), ('b'); BEGIN; INSERT INTO t VALUES('traced'); ROLLBACK; DELETE FROM t WHERE a = 'c';
INSERT INTO t WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 50000) SELECT i FROM n WHERE i = 0
"""
CALLBACKS = ["commit_hook", "update_hook", "rollback_hook", "trace", "authorizer", "progress_handler"]
QUERIES = {
    **{name: f"PRAGMA {name}" for name in [*PRAGMAS, "busy_timeout", "trusted_schema", "legacy_alter_table"]},
    **{name: f"SELECT {name}()" for name in CALLBACKS},
    "collation": "SELECT a FROM t ORDER BY a COLLATE reversed",
    "load_extension": "SELECT load_extension('/nonexistent')",
}
# Each breaks one of the host's limits or switches.
REFUSED = [
    "SELECT zeroblob(2000000) || ''",
    "SELECT 1 " + " " * 100000 + "+ 1",
    "SELECT " + ", ".join("1" * 101),
    "SELECT " + "+".join("1" * 12),
    " UNION ".join(["SELECT 1"] * 5),
    "SELECT max(1, 2, 3, 4, 5, 6, 7, 8, 9)",
    "ATTACH '' AS other",
    "SELECT a FROM t WHERE a LIKE '" + "x" * 60 + "'",
    "SELECT ?11",
    'SELECT "no column"',
    "SELECT * FROM v",
    "INSERT INTO chain VALUES(1)",
    "PRAGMA writable_schema = ON; UPDATE sqlite_master SET sql = sql",
]
# The settings that the node replaces, each with its words in the manual.
REPLACED = {
    "authorizer": "authorizer", "trace": "trace callback", "progress_handler": "progress handler", "load_extension": "`load_extension()`",
    **{name: f"`{name}`" for name in ["cache_spill", "foreign_keys", "mmap_size", "synchronous", "threads"]},
}  # fmt: skip


@pytest.fixture
def start(cluster):
    shim = compile_shim(Path(__file__).with_name("host_settings.c"), cluster.folder)

    def started(host, pragmas):
        environment = {"LD_PRELOAD": str(shim), "HOST_PRAGMAS": "".join(f"PRAGMA {name} = {value};" for name, value in pragmas.items())}
        return cluster.start(cluster.new(host=host, environment=environment))

    return started


def outcome(client, sql):
    try:
        return client.query(sql)
    except Failure as error:
        return str(error).rpartition(":")[2]


def observe(node):
    client = node.open("app")
    client.execute(SET_UP)
    found = {name: outcome(client, sql) for name, sql in QUERIES.items()}
    for sql in REFUSED:
        with pytest.raises(Failure, match=r"\(code \d+\)"):
            (client.query if sql.startswith("SELECT") else client.execute)(sql)
    node.kill()
    return found


@pytest.mark.full
def test_a_host_keeps_its_settings_as_in_c(cluster, start, c_host, c_library):
    node = start(c_host, PRAGMAS)
    ours = observe(node)
    cluster.empty(node)
    theirs = observe(cluster.start(node, host=c_library))
    manual = (ROOT / "docs/reference/compatibility.md").read_text()
    assert {name: (ours[name], theirs[name]) for name in QUERIES if ours[name] != theirs[name] and name not in REPLACED} == {}
    assert [words for words in REPLACED.values() if words not in manual] == []
    assert ours["cache_size"] == [[-500]]


def test_a_host_cannot_raise_the_cache_beyond_its_limit(start, c_host):
    assert start(c_host, {"cache_size": -1000000}).open("app").query("PRAGMA cache_size") == [[-65536]]
