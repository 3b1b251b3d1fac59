"""Random sessions: lists of (connection, name of the request, bytes). What SQL does with them is not modelled: errors are compared like rows.

Left out is what ends a C node or makes it hang (docs/reference/compatibility.md), and what differs from run to run: random(), the time.
"""
import random
import struct

import wire_client
from wire_client import BLOB, BOOLEAN, FLOAT, ISO8601, NULL, TEXT, UNIXTIME, Typed, encode_request

DATABASE = "session-00000000"  # the runner puts a number of its own here
TABLES = ("t0", "t1", "t2", "v0")
COLUMNS = ("a", "b", "c", "d")
# The C library dies of other values in these columns.
TYPES = ("", "INTEGER", "TEXT", "REAL", "BLOB", "INT PRIMARY KEY", "INTEGER PRIMARY KEY", "TEXT UNIQUE", "NOT NULL", "DEFAULT 7", "COLLATE NOCASE",
         "{0} BOOLEAN CHECK(typeof({0}) IN ('integer', 'null'))", "{0} DATETIME CHECK(typeof({0}) IN ('integer', 'text', 'null'))",
         "{0} DATE CHECK(typeof({0}) IN ('integer', 'text', 'null'))", "CHECK({0} <> 3)", "REFERENCES t0(a)", "AS (a) STORED", "VARCHAR(10)")


class Session:
    def __init__(self, seed, connections=3):
        self.random, self.connections, self.statements = random.Random(seed), connections, 0

    def make(self, steps):
        made = [(conn, "open", encode_request("open", filename=DATABASE, flags=0, vfs="")) for conn in range(self.connections)]
        for _ in range(self.random.randint(1, 3)):
            made.append((0, "exec_sql", encode_request("exec_sql", db=0, sql=self.create())))
        while len(made) < steps:
            made.append((self.random.randrange(self.connections), *self.request()))
        # What is left in the end, seen by somebody new.
        last = self.connections
        made.append((last, "open", encode_request("open", filename=DATABASE, flags=0, vfs="")))
        for sql in ("SELECT * FROM sqlite_master", *(f"SELECT * FROM {table}" for table in TABLES), "PRAGMA integrity_check"):
            made.append((last, "query_sql", encode_request("query_sql", db=0, sql=sql)))
        return made

    def pick(self, *options):
        return self.random.choice(options)

    # -- requests
    def request(self):
        kind = self.random.random()
        if kind < 0.03:
            return self.wrong()
        if kind < 0.06:
            return self.other()
        if kind < 0.12:
            sql, schema = self.statement(), self.pick(0, 0, 1)
            return "prepare", encode_request("prepare", schema, db=0, sql=self.pick(sql, sql, sql, self.script()))
        if kind < 0.25:
            name, schema = self.pick("exec", "query"), self.pick(0, 0, 1)
            return name, encode_request(name, schema, db=0, stmt=self.random.randrange(4), params=self.params())
        if kind < 0.27:
            return "finalize", encode_request("finalize", db=0, stmt=self.random.randrange(4))
        schema = self.pick(0, 0, 0, 1)
        if kind < 0.62:
            sql = self.script() if self.random.random() < 0.15 else self.change()
            return "exec_sql", encode_request("exec_sql", schema, db=0, sql=sql, params=self.params() if "?" in sql else None)
        sql = self.change() if self.random.random() < 0.1 else self.select()
        return "query_sql", encode_request("query_sql", schema, db=0, sql=sql, params=self.params() if "?" in sql else None)

    def other(self):
        name, fields = self.pick(("leader", {}), ("client", {"id": 7}), ("heartbeat", {"timestamp": 1}), ("interrupt", {"db": 0}), ("cluster", {"format": 0}),
                                 ("cluster", {"format": 1}), ("cluster", {"format": 2}), ("describe", {"format": 0}), ("weight", {"weight": 0}),
                                 ("open", {"filename": DATABASE, "flags": 0, "vfs": "x"}), ("dump", {"filename": "nothing"}),
                                 ("transfer", {"id": 9}), ("remove", {"id": 9}), ("assign", {"id": 9, "role": 0}), ("promote", {"id": 1}))
        return name, encode_request(name, **fields)

    def wrong(self):
        """Well framed, but with something in it that is not right."""
        name, data = self.request()
        kind = self.random.randrange(5)
        if kind == 0:
            return f"{name} schema 7", data[:5] + b"\x07" + data[6:]
        if kind == 1:
            return "type 99", data[:4] + b"\x63" + data[5:]
        if kind == 2 and len(data) >= 16 and name in ("exec", "query", "finalize", "exec_sql", "query_sql", "prepare"):
            return f"{name} db 5", data[:8] + b"\x05" + data[9:]
        if kind == 3 and len(data) > 24:
            # Cut at a word, with the length told rightly.
            words = self.random.randrange(1, (len(data) - 8) // 8)
            return f"{name} cut", struct.pack("<I", words) + data[4:8 + 8 * words]
        return f"{name} and more", struct.pack("<I", len(data) // 8 + 1) + data[4:] + bytes(16)

    # -- values
    def value(self):
        r = self.random
        return self.pick(None, 0, 1, -1, 3, r.randrange(10), r.randrange(-1 << 63, 1 << 63), 0.5, -0.0, 1e300, r.random(), "", "a", "text", "Text",
                         "2020-01-01", "é\U0001f600", "x" * r.randrange(40), "y" * r.randrange(9000), b"", b"\0\1", bytes(r.randrange(20)), bytes(r.randrange(9000)),
                         True, False, Typed(ISO8601, "2021-02-03 04:05:06+00:00"), Typed(NULL, 0), Typed(TEXT, b"\xff\xfe"), Typed(FLOAT, float("inf")),
                         Typed(FLOAT, float("nan")), Typed(BOOLEAN, 7), Typed(BLOB, b"z" * r.randrange(20)), *([Typed(UNIXTIME, 5)] if r.random() < 0.1 else []),
                         *(["l" * r.randrange(1 << 20)] if r.random() < 0.05 else []))

    def params(self):
        count = self.pick(0, 1, 1, 2, 2, 2, 3, 4, *([200] if self.random.random() < 0.02 else []))
        return [self.value() for _ in range(count)]

    def literal(self):
        return self.pick("?", "?", "?1", "?2", ":a", "NULL", "0", "1", "2", "3", "-5", "7.5", "'a'", "'text'", "x'00ff'", "''", "9223372036854775807", "1e400",
                         "zeroblob(3)", "'2020-01-01'", "TRUE", "(SELECT 4)", f"'{self.random.randrange(100)}'", str(self.random.randrange(100)))

    # -- SQL
    def column(self):
        return self.pick(*COLUMNS, "rowid", *COLUMNS)

    def table(self):
        return self.pick(*TABLES, "t0", "t0", "t1")

    def expression(self, depth=0):
        if depth > 2 or self.random.random() < 0.5:
            return self.pick(self.column(), self.column(), self.literal())
        one, two = self.expression(depth + 1), self.expression(depth + 1)
        return self.pick(f"({one} + {two})", f"({one} || {two})", f"({one} = {two})", f"({one} < {two})", f"coalesce({one}, {two})", f"typeof({one})", f"abs({one})",
                         f"length({one})", f"quote({one})", f"CAST({one} AS {self.pick('TEXT', 'INT', 'REAL', 'BLOB')})", f"hex({one})", f"({one} IN ({two}, 1, 2))",
                         f"CASE WHEN {one} THEN {two} END", f"({one} % {two})", f"({one} / {two})", f"json_array({one}, {two})", f"upper({one})",
                         f"({one} LIKE {two})", f"substr({one}, {two})", f"date({one})", f"printf('%d %s', {one}, {two})", f"({one} COLLATE NOCASE)")

    def where(self):
        return self.pick("", "", f" WHERE {self.expression()}", f" WHERE {self.column()} = {self.literal()}", f" WHERE {self.column()} IS NOT NULL")

    def select(self):
        table, column = self.table(), self.column()
        return self.pick(f"SELECT * FROM {table}", f"SELECT * FROM {table}{self.where()}", f"SELECT {self.expression()}, {column} FROM {table}{self.where()}",
                         f"SELECT count(*), max({column}), min({column}), total({column}) FROM {table}", f"SELECT {self.expression()}",
                         f"SELECT {column}, count(*) FROM {table} GROUP BY {column} ORDER BY 1", f"SELECT * FROM {table} ORDER BY {column} DESC LIMIT 3",
                         f"SELECT x.*, y.{column} FROM {table} x JOIN {self.table()} y ON x.a = y.a", f"SELECT * FROM {table} UNION SELECT * FROM {self.table()}",
                         f"SELECT a AS z, b z FROM {table}", f"VALUES({self.literal()}, {self.literal()}), (1, 2)", "SELECT * FROM sqlite_master", "SELECT changes(), last_insert_rowid()",
                         "WITH RECURSIVE n(x) AS (VALUES(1) UNION ALL SELECT x + 1 FROM n WHERE x < 900) SELECT x, 'row' FROM n",
                         f"SELECT {column}, sum(a) OVER (ORDER BY b, rowid) FROM {table}", f"PRAGMA {self.pragma()}", f"EXPLAIN QUERY PLAN SELECT * FROM {table} ORDER BY {column}",
                         f"SELECT * FROM {table};", f"SELECT * FROM {table}; -- more", f"SELECT 1; SELECT 2", "", ";", "-- nothing", "SELEC", f"SELECT total_changes()")

    def pragma(self):
        return self.pick("user_version", f"user_version = {self.random.randrange(9)}", "foreign_keys", f"foreign_keys = {self.pick(0, 1)}", "journal_mode", "page_size", "encoding",
                         "table_info(t0)", "table_xinfo(t1)", "index_list(t0)", "database_list", "integrity_check", "quick_check", "synchronous", "journal_mode = DELETE",
                         "locking_mode", "wal_checkpoint", "busy_timeout", "application_id", "no_such", "foreign_key_check", "foreign_key_list(t1)", "recursive_triggers",
                         "recursive_triggers = 1", "case_sensitive_like = 1", "defer_foreign_keys = 1", "ignore_check_constraints", "table_list", "auto_vacuum", "secure_delete",
                         "query_only", "schema_version", "main.user_version", "temp_store", "wal_autocheckpoint")

    def create(self):
        table, count = self.pick("t0", "t0", "t1", "t2"), self.random.randint(2, 4)
        columns = []
        for name in COLUMNS[:count]:
            kind = self.pick(*TYPES).format(name)
            columns.append(kind if kind.startswith(f"{name} ") else f"{name} {kind}")
        return f"CREATE {self.pick('', '', '', 'TEMP ')}TABLE {self.pick('', 'IF NOT EXISTS ')}{table}({', '.join(columns)}){self.pick('', '', '', ' WITHOUT ROWID', ' STRICT')}"

    def schema_change(self):
        table, column = self.pick("t0", "t1", "t2"), self.column()
        return self.pick(self.create(), self.create(), f"DROP TABLE {table}", f"CREATE INDEX i{self.random.randrange(3)} ON {table}({column})", f"CREATE UNIQUE INDEX u0 ON {table}({column}, a)",
                         f"DROP INDEX i{self.random.randrange(3)}", f"ALTER TABLE {table} ADD COLUMN {column} {self.pick('', 'DEFAULT 5', 'TEXT')}", f"ALTER TABLE {table} DROP COLUMN {column}",
                         f"ALTER TABLE {table} RENAME COLUMN {column} TO {self.column()}", f"ALTER TABLE {table} RENAME TO {self.pick('t0', 't1', 't2')}",
                         f"CREATE VIEW v0 AS SELECT {column}, a FROM {table}", "DROP VIEW v0", f"CREATE TRIGGER r0 AFTER INSERT ON {table} BEGIN DELETE FROM t2 WHERE a = new.a; END",
                         "DROP TRIGGER r0", f"CREATE TABLE t2 AS SELECT * FROM {table}", "REINDEX", "ANALYZE", "VACUUM", f"DROP TABLE IF EXISTS {table}")

    def change(self):
        table, column = self.table(), self.column()
        values = ", ".join(self.literal() for _ in range(self.random.randint(1, 4)))
        kind = self.random.random()
        if kind < 0.35:
            how = self.pick("INSERT", "INSERT", "INSERT OR IGNORE", "INSERT OR REPLACE", "REPLACE", "INSERT OR ROLLBACK", "INSERT OR ABORT")
            return self.pick(f"{how} INTO {table} VALUES({values})", f"{how} INTO {table}(a, {column}) VALUES({self.literal()}, {self.literal()})", f"{how} INTO {table} DEFAULT VALUES",
                             f"{how} INTO {table} SELECT * FROM {self.table()}", f"{how} INTO {table}(a) WITH RECURSIVE n(x) AS (VALUES(1) UNION ALL SELECT x + 1 FROM n WHERE x < 60) SELECT x FROM n",
                             f"{how} INTO {table}(a, b) VALUES({self.literal()}, {self.literal()}) ON CONFLICT DO NOTHING")
        if kind < 0.5:
            return f"UPDATE {self.pick('', 'OR IGNORE ', 'OR REPLACE ')}{table} SET {column} = {self.expression()}{self.where()}"
        if kind < 0.57:
            return f"DELETE FROM {table}{self.where()}"
        if kind < 0.8:
            return self.pick("BEGIN", "BEGIN", "BEGIN IMMEDIATE", "BEGIN EXCLUSIVE", "COMMIT", "COMMIT", "COMMIT", "END", "ROLLBACK", "ROLLBACK", "SAVEPOINT s", "RELEASE s", "RELEASE s", "ROLLBACK TO s")
        if kind < 0.95:
            return self.schema_change()
        return self.pick(f"PRAGMA {self.pragma()}", self.select(), "ATTACH 'x' AS y", "DETACH main", "", " ; ", "-- nothing", "INSERT INTO", "\t/* c */ DELETE FROM t1")

    def statement(self):
        return self.change() if self.random.random() < 0.5 else self.select()

    def script(self):
        return self.pick("; ", ";", ";\n-- next\n").join(self.change() for _ in range(self.random.randint(2, 4))) + self.pick("", ";", " -- end")


