"""The SQL of each feature, as templates. `generate.py` fills the fields.

`{name}` becomes a word or literal, and `{name:?}` may become a parameter. `{t}`, `{m}` and `{x}` keep their value within a statement.
Statements may fail, but their results must not depend on time or chance.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import NamedTuple


class Feature(NamedTuple):
    # How likely a seed is to enable it, relative to the others.
    weight: float
    setup: Sequence[str] = ()
    reads: Sequence[str] = ()
    writes: Sequence[str] = ()
    # Habits of `generate.py` that all its seeds have.
    habits: Sequence[str] = ()
    # The first statements of each connection.
    on_connect: Sequence[str] = ()


def series(count: object) -> str:
    return f"(WITH RECURSIVE s(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM s LIMIT {count}) SELECT i FROM s)"


COLUMNS = "(id INTEGER PRIMARY KEY, n, s TEXT)"
# Every seed has these tables.
BASE = [
    f"CREATE TABLE a{COLUMNS}",
    "CREATE TABLE b(id INTEGER PRIMARY KEY, n UNIQUE CHECK(n IS NOT 7), s TEXT NOT NULL)",
    "CREATE TABLE log(what)",
    f"INSERT INTO a SELECT i, i % 4, {{text}} || i FROM {series('{size}')}",
    f"INSERT INTO b SELECT i, 2 * i, {{text}} FROM {series(6)}",
]
# These take a snapshot but read little, so their transactions often survive being overtaken.
FIRST_READS = ["PRAGMA user_version", "PRAGMA schema_version", "SELECT count(*) FROM sqlite_master", "SELECT n FROM {t} WHERE id = {key:?}"]
DEFER = "PRAGMA defer_foreign_keys = 1"
# Nearly always changes the schema.
NEW_TABLE = "CREATE TABLE new{key}_{key}(n)"
# Their results are too long to read, so clients only peek at them.
ENDLESS = [f"SELECT i, {{text:?}} FROM {series(1000000)}", f"SELECT i, s FROM {series(20000)} CROSS JOIN {{t}}"]
# Templates with these texts need this minor release. In 3.34, a command of FTS leaves an uninitialised value as the last insert id.
SINCE = {"RETURNING": 35, "DROP COLUMN": 35, "{command}": 40}

FEATURES = {
    "rows": Feature(
        0.4,
        reads=[
            "SELECT * FROM {t} WHERE id = {key:?}",
            "SELECT count(*), max(n), total(id) FROM {t}",
            "SELECT * FROM {t} ORDER BY id DESC LIMIT {key:?}",
            "SELECT a.id, b.s FROM a JOIN b USING(n) ORDER BY 1, 2 LIMIT 20",
        ],
        writes=[
            "INSERT {conflict}INTO {t}(id, n, s) VALUES({key:?}, {value:?}, {text:?})",
            "INSERT {conflict}INTO {t}(n, s) VALUES({value:?}, {text:?}), ({key:?}, {value:?})",
            "INSERT INTO {t}(id, n, s) VALUES({key:?}, {key:?}, '') ON CONFLICT(id) DO UPDATE SET s = {text:?}",
            "INSERT INTO log VALUES(last_insert_rowid())",
            "UPDATE {conflict}{t} SET n = n + 1 WHERE id > {key:?}",
            "UPDATE {t} SET s = {text:?} WHERE id = {key:?}",
            "DELETE FROM {t} WHERE id = {key:?}",
        ],
    ),
    "parameters": Feature(
        0.2,
        ["CREATE INDEX a_s ON a(s COLLATE NOCASE)", "CREATE INDEX a_partial ON a(n) WHERE n = 2", "CREATE INDEX b_s ON b(s)", "ANALYZE"],
        [
            "SELECT id, s FROM {t} WHERE s LIKE {pattern:?} ORDER BY id LIMIT 20",
            "SELECT id FROM {t} ORDER BY id LIMIT {key:?} OFFSET {key:?}",
            "SELECT count(*) FROM a WHERE n = {key:?}",
            "SELECT {value:?}, {value:?}, {value:?}",
        ],
        ["UPDATE a SET n = {value:?} WHERE s LIKE {pattern:?}", "INSERT INTO a(n, s) VALUES({value:?}, {text:?})"],
    ),
    "table kinds": Feature(
        0.15,
        ["CREATE TABLE keyed(k PRIMARY KEY, n, twice AS (2 * n) STORED) WITHOUT ROWID", "CREATE TABLE counted(id INTEGER PRIMARY KEY AUTOINCREMENT)"],
        ["SELECT * FROM keyed", "SELECT * FROM sqlite_sequence"],
        [
            "INSERT {conflict}INTO keyed VALUES({value:?}, {key:?})",
            "DELETE FROM keyed",
            "INSERT INTO counted VALUES(NULL)",
            # The next insert fails with SQLITE_FULL, which may end its transaction.
            "INSERT INTO counted VALUES(9223372036854775807)",
        ],
    ),
    "fts5": Feature(
        0.35,
        ["CREATE VIRTUAL TABLE f5 USING fts5(s)", "INSERT INTO f5 VALUES({text})"],
        ["SELECT rowid, s FROM f5 WHERE f5 MATCH {word:?} ORDER BY rank, rowid LIMIT 20", "SELECT count(*) FROM f5({word:?})"],
        [
            "INSERT INTO f5 VALUES({text:?})",
            "INSERT {conflict}INTO f5(rowid, s) VALUES({key:?}, {text:?})",
            "UPDATE f5 SET s = {text:?} WHERE rowid = {key:?}",
            "DELETE FROM f5 WHERE rowid = {key:?}",
            "INSERT INTO f5(f5) VALUES({command})",
        ],
    ),
    "fts4": Feature(
        0.1,
        ["CREATE VIRTUAL TABLE f4 USING fts4(s)"],
        ["SELECT docid, snippet(f4) FROM f4 WHERE f4 MATCH {word:?} ORDER BY docid LIMIT 20"],
        ["INSERT INTO f4 VALUES({text:?})", "DELETE FROM f4 WHERE docid = {key:?}", "INSERT INTO f4(f4) VALUES({command})"],
    ),
    "rtree": Feature(
        0.2,
        ["CREATE VIRTUAL TABLE r USING rtree(id, low, high)"],
        ["SELECT * FROM r WHERE low <= {key:?} ORDER BY id LIMIT 20"],
        [
            "INSERT {conflict}INTO r VALUES({key:?}, {key:?}, 9)",
            f"INSERT INTO r SELECT NULL, i, i + {{key:?}} FROM {series(40)}",
            "DELETE FROM r WHERE id % 12 = {key:?}",
        ],
    ),
    "triggers": Feature(
        0.35,
        ["CREATE TRIGGER g0 {trigger}", "CREATE TRIGGER g1 {trigger}", "CREATE TRIGGER g2 {trigger}"],
        ["SELECT * FROM log ORDER BY rowid DESC LIMIT 5"],
        [
            "CREATE TRIGGER g{x} {trigger}",
            "DROP TRIGGER g{x}",
            "INSERT INTO {t}(n, s) VALUES({value:?}, {text:?})",
            "UPDATE {t} SET n = {value:?} WHERE id = {key:?}",
            "DELETE FROM {t} WHERE id = {key:?}",
        ],
    ),
    "foreign keys": Feature(
        0.2,
        ["CREATE TABLE child(id INTEGER PRIMARY KEY, a REFERENCES a ON DELETE {cascade}, b REFERENCES b DEFERRABLE INITIALLY DEFERRED)"],
        ["SELECT * FROM child", "PRAGMA foreign_key_check", "PRAGMA defer_foreign_keys = {flag}", "PRAGMA foreign_keys = {flag}"],
        ["INSERT INTO child(a, b) VALUES({key:?}, {key:?})", "UPDATE child SET b = {key:?}", "DELETE FROM {t} WHERE id = {key:?}"],
    ),
    # These have few texts, so that each recurs after the state for which it was compiled has ended.
    "deferral": Feature(
        0.3,
        ["CREATE TABLE tree(id INTEGER PRIMARY KEY, up REFERENCES tree ON DELETE RESTRICT)", "CREATE TABLE leaf(b REFERENCES b)"],
        ["SELECT * FROM leaf", "PRAGMA defer_foreign_keys"],
        ["INSERT INTO leaf VALUES({key:?})", "INSERT INTO leaf VALUES(99)", "INSERT INTO tree VALUES(1, NULL), (2, 1)", "DELETE FROM tree"],
        habits=["defer", "bind"],
    ),
    "views without tables": Feature(
        0.2,
        [f"CREATE VIEW numbers AS SELECT i FROM {series(3)}"],
        ["SELECT max(i) FROM numbers", "SELECT 2 IN numbers"],
        [
            f"CREATE VIEW numbers AS SELECT i FROM {series('{key}')}",
            "CREATE VIEW numbers(i) AS VALUES({key}), (0)",
            "DROP VIEW numbers",
            "DROP VIEW IF EXISTS numbers",
        ],
    ),
    "attached tables": Feature(
        0.15,
        reads=["SELECT * FROM hidden", "SELECT count(*) FROM hidden", "INSERT INTO side.hidden VALUES({key:?})"],
        writes=["CREATE TABLE hidden AS SELECT {key} AS n", "DROP TABLE main.hidden"],
        on_connect=["ATTACH '' AS side", "CREATE TABLE side.hidden(n)"],
    ),
    "counts": Feature(
        0.3,
        reads=["SELECT * FROM log ORDER BY rowid DESC LIMIT 5"],
        writes=["INSERT INTO log VALUES(changes())", "INSERT INTO log SELECT 0 WHERE changes() = 0", "UPDATE a SET n = changes() WHERE id < {key:?}"],
        habits=["batch", "contend"],
    ),
    "unneeded ddl": Feature(
        0.15,
        writes=["CREATE TABLE IF NOT EXISTS log(what)", "DROP TABLE IF EXISTS {m}", "INSERT INTO log VALUES({key:?})"],
    ),
    "temporary tables": Feature(
        0.2,
        # For the replicated database these are reads.
        reads=[
            "CREATE TABLE temp.scratch(n UNIQUE)",
            "CREATE TABLE temp.scratch AS SELECT n FROM {t} WHERE id < 5 ORDER BY id",
            "INSERT INTO temp.scratch VALUES({value:?})",
            "INSERT INTO temp.scratch SELECT count(*) FROM {t}",
            "SELECT * FROM scratch",
        ],
        writes=["INSERT INTO log SELECT n FROM scratch", "DROP TABLE temp.scratch", f"CREATE TABLE temp.{{m}}{COLUMNS}"],
    ),
    "ddl": Feature(
        0.35,
        [f"CREATE TABLE m0{COLUMNS}"],
        ["SELECT * FROM {m} ORDER BY 1 LIMIT 20", "SELECT name, tbl_name FROM sqlite_master ORDER BY name LIMIT 30", "PRAGMA table_info({m})"],
        [
            f"CREATE TABLE {{m}}{COLUMNS}",
            "CREATE TABLE IF NOT EXISTS {m}(s, n DEFAULT {key}, id)",
            "DROP TABLE {m}",
            "DROP TABLE IF EXISTS {m}",
            "ALTER TABLE {m} RENAME TO m{x}",
            "INSERT INTO {m}(n, s) VALUES({value:?}, {text:?})",
            "INSERT INTO {m} VALUES(NULL, {value:?}, {text:?})",
        ],
    ),
    "alterations": Feature(
        0.25,
        reads=["SELECT * FROM {t} WHERE id = {key:?}", "SELECT c{x} FROM {t} ORDER BY id LIMIT 2", "PRAGMA index_list({t})"],
        writes=[
            "ALTER TABLE {t} ADD c{x} DEFAULT {key}",
            "ALTER TABLE {t} DROP COLUMN c{x}",
            "ALTER TABLE {t} RENAME c{x} TO c0",
            "CREATE INDEX i{x} ON {t}(s, n)",
            "CREATE UNIQUE INDEX IF NOT EXISTS i{x} ON {t}(n)",
            "DROP INDEX i{x}",
            "REINDEX {t}",
            "VACUUM",
        ],
    ),
    "views": Feature(
        0.2,
        ["CREATE VIEW v0 AS {select}", "CREATE VIEW v1 AS {select}"],
        ["SELECT * FROM v{x} ORDER BY 1 LIMIT 10"],
        ["CREATE VIEW v{x} AS {select}", "DROP VIEW IF EXISTS v{x}"],
    ),
    "large schema": Feature(
        0.2,
        reads=["SELECT * FROM long ORDER BY 1 LIMIT 3", "SELECT * FROM wide{x}"],
        writes=[
            "CREATE VIEW long AS SELECT CASE id {branches} ELSE {value} END AS name FROM {t}",
            "DROP VIEW long",
            "CREATE TABLE wide{x}({columns})",
            "INSERT INTO wide{x}(c0) VALUES({value:?})",
        ],
        habits=["roll back", "retry"],
    ),
    "header": Feature(
        0.3,
        reads=["PRAGMA user_version", "PRAGMA application_id", "PRAGMA schema_version", "SELECT * FROM pragma_user_version"],
        writes=["PRAGMA user_version = {key}", "PRAGMA application_id = {key}"],
    ),
    "pragmas": Feature(
        0.25,
        reads=[
            "PRAGMA {setting} = {flag}",
            "PRAGMA {setting}",
            "PRAGMA case_sensitive_like = {flag}",
            "SELECT count(*) FROM {t} WHERE s LIKE {pattern:?}",
            "PRAGMA cache_size = {size}",
            "PRAGMA shrink_memory",
            "PRAGMA quick_check",
            "PRAGMA page_count",
            "PRAGMA freelist_count",
        ],
    ),
    "errors": Feature(
        0.25,
        ["CREATE TABLE documents(s CHECK(json_valid(s)))"],
        ["SELECT json(s) FROM {t} ORDER BY id", "SELECT abs(-9223372036854775800 - id) FROM {t} ORDER BY id", "SELECT missing FROM {t}", "SELECT FROM"],
        [
            "INSERT INTO documents VALUES({text:?})",
            "INSERT INTO log SELECT value FROM {t}, json_each(s) WHERE {t}.id < {key:?}",
            "UPDATE {t} SET n = abs(-9223372036854775804 - id)",
            "INSERT INTO {t}(id, s) VALUES(NULL, ''), ({value:?}, '')",
            "INSERT INTO log VALUES(1), (zeroblob(2147483648))",
        ],
    ),
    "returning": Feature(
        0.2,
        writes=[
            "INSERT {conflict}INTO {t}(n, s) VALUES({value:?}, {text:?}) RETURNING *",
            "UPDATE {t} SET s = {text:?} WHERE id < 30 RETURNING id, zeroblob(20000)",
            "DELETE FROM {t} WHERE id = {key:?} RETURNING n",
            f"INSERT INTO log SELECT i FROM {series('{size}')} RETURNING what, zeroblob(1000)",
        ],
    ),
    "unread rows": Feature(0.2, reads=ENDLESS),
    "megabytes": Feature(
        0.05,
        ["CREATE TABLE big(id INTEGER PRIMARY KEY, s)", "CREATE INDEX big_end ON big(substr(s, -40))"],
        ["SELECT count(*), sum(length(s)), max(substr(s, -20)) FROM big", "SELECT * FROM big WHERE id % 97 = {key:?}"],
        [
            f"REPLACE INTO big SELECT i, replace(hex(zeroblob({{width}})), '00', printf('%50d%50s', i, {{word:?}})) FROM {series(600)}",
            "UPDATE big SET s = substr(s, 5) || {word:?} WHERE id % 3 != {x}",
            # Fails near its end, so the statement journal is played back.
            "UPDATE big SET s = upper(s) || abs(-9223372036854775258 - id)",
            "DELETE FROM big WHERE id % 3 = {x}",
        ],
        habits=["savepoint"],
    ),
}

# Parts of triggers and views, by the feature that they need. `@` is the old or new row.
TRIGGER_BODIES = {
    "triggers": [
        "INSERT INTO log VALUES(@.n)",
        "INSERT INTO log SELECT value FROM json_each(@.s)",
        "INSERT INTO log VALUES(json(@.s))",
        "UPDATE a SET n = @.id WHERE id = @.id + 1 AND id < 9",
        "SELECT RAISE({raise}) WHERE @.id % 3 = 0",
    ],
    "fts5": ["INSERT INTO f5 VALUES(@.s)", "DELETE FROM f5 WHERE rowid = @.id"],
    "fts4": ["INSERT INTO f4 VALUES(@.s)"],
    "rtree": ["REPLACE INTO r VALUES(@.id, 1, 2)"],
}
VIEW_BODIES = {
    "views": ["SELECT * FROM {t}", "SELECT n, count(*) FROM {t} GROUP BY n", "SELECT name FROM pragma_table_info('{t}')"],
    "fts5": ["SELECT rowid, bm25(f5) FROM f5 WHERE f5 MATCH {word}"],
    "rtree": ["SELECT * FROM r"],
}
# Fields that become SQL.
WORDS = {
    "t": ["a", "b"],
    "m": ["m0", "m1", "m2"],
    "x": ["0", "1", "2"],
    "conflict": ["", "", "", "OR REPLACE ", "OR IGNORE ", "OR FAIL ", "OR ROLLBACK "],
    "cascade": ["CASCADE", "SET NULL", "RESTRICT", "NO ACTION"],
    "raise": ["IGNORE", "ABORT, 'abort'", "FAIL, 'fail'", "ROLLBACK, 'rollback'"],
    "setting": ["recursive_triggers", "foreign_keys", "reverse_unordered_selects", "automatic_index", "legacy_alter_table"],
    "branches": [" ".join(f"WHEN {i} THEN {i + 1}" for i in range(count)) for count in (1000, 1200)],
    "columns": [", ".join(f"c{i}" for i in range(count)) for count in (20, 300)],
}
# Fields that become literals or parameters.
VALUES = {
    "key": range(1, 13),
    "flag": [0, 1],
    "size": [5, 10, 12, 300],
    "width": [10, 45, 90],
    "word": ["apple", "pear", "plum"],
    "text": ["apple", "Apple pear", "pear plum", "plum é", "[1, 2]", '["apple"', "3", "apple plum " * 12],
    "pattern": ["apple%", "Apple%", "p%", "%plum%", "pear plum", "_"],
    "command": ["optimize", "rebuild", "integrity-check"],
    "value": [*range(9), None, 2.0, -0.5, 2**40, "", "pear", b"", b"\x01\xff"],
}
