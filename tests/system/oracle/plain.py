"""Plain SQLite through ctypes. It caches nothing: each statement is compiled for the current schema, and runs once."""

from __future__ import annotations

import ctypes
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from ctypes import byref, c_char_p, c_double, c_int, c_int64, c_void_p
from pathlib import Path
from types import SimpleNamespace

from harness import Failure, Value
from script import Result

ROW, DONE = 100, 101
INTEGER, FLOAT, TEXT, NULL = 1, 2, 3, 5
TRANSIENT = c_void_p(-1)
REFUSE_COMMIT = ctypes.CFUNCTYPE(c_int, c_void_p)(lambda _: 1)
ROWS_IN_EXEC = Result(1, "rows yielded when none expected for EXEC request")
# Functions by their result type. Callers wrap each argument that is not an int or bytes.
FUNCTIONS = {
    c_int: "open close exec extended_result_codes prepare_v2 step reset finalize extended_errcode changes get_autocommit txn_state stmt_readonly "
    "bind_int64 bind_double bind_text bind_blob column_count column_type column_bytes",
    c_int64: "last_insert_rowid column_int64",
    c_double: "column_double",
    c_char_p: "sourceid libversion errmsg column_name",
    c_void_p: "column_blob commit_hook",
}


def load(file: str) -> SimpleNamespace:
    """The functions of this libsqlite3, without their prefix."""
    library, functions = ctypes.CDLL(file), {}
    for result_type, names in FUNCTIONS.items():
        for name in names.split():
            functions[name] = library[f"sqlite3_{name}"]
            functions[name].restype = result_type
    return SimpleNamespace(**functions)


class Plain:
    """A connection in WAL mode, where each transaction has a snapshot as on a node."""

    def __init__(self, sqlite: SimpleNamespace, file: Path) -> None:
        self._sqlite, self._db = sqlite, c_void_p()
        # Whether the last statement compiled.
        self.compiled = True
        # After a checkpoint, a large write restarts the log. That makes snapshots stale even if it is rolled back.
        settings = ("synchronous=OFF", "journal_mode=WAL", "wal_autocheckpoint=0", "foreign_keys=ON")
        if sqlite.open(bytes(file), byref(self._db)) or any(self.query(f"PRAGMA {setting}").code for setting in settings):
            raise Failure(f"cannot open {file}: {self._error().message}")
        sqlite.extended_result_codes(self._db, 1)

    def close(self) -> None:
        self._sqlite.close(self._db)

    def in_transaction(self) -> bool:
        return not self._sqlite.get_autocommit(self._db)

    def has_snapshot(self) -> bool:
        return self._sqlite.txn_state(self._db, b"main") > 0

    def has_lock(self) -> bool:
        return self._sqlite.txn_state(self._db, b"main") == 2

    def changes(self) -> int:
        return self._sqlite.changes(self._db)

    def needs_lock(self, sql: str) -> bool:
        """Whether the statement compiles, and would take the write lock."""
        with self._keeping_deferral():
            return any(row[1:3] == ("Transaction", 0) and row[3] for row in self.query(f"EXPLAIN {sql}").rows)

    def compiles(self, sql: str) -> bool:
        with self._keeping_deferral():
            return not self.prepare(sql).code

    def prepare(self, sql: str) -> Result:
        with self._statement(sql, ()) as statement:
            return Result() if statement else self._error()

    def query(self, sql: str, parameters: Sequence[Value] = (), limit: int | None = None) -> Result:
        """Stops after `limit` rows."""
        sqlite = self._sqlite
        with self._statement(sql, parameters) as statement:
            if not statement:
                return self._error()
            rows, code, columns = [], ROW, range(sqlite.column_count(statement))
            while len(rows) != limit and (code := sqlite.step(statement)) == ROW:
                rows.append(tuple([self._value(statement, column) for column in columns]))
            if code not in (ROW, DONE):
                return self._error()._replace(rows=rows)
            return Result(columns=[sqlite.column_name(statement, column).decode() for column in columns], rows=rows, is_partial=code == ROW)

    def execute(self, sql: str, parameters: Sequence[Value] = ()) -> Result:
        """As the protocol's exec: a statement that returns a row fails, and writes nothing."""
        sqlite = self._sqlite
        with self._statement(sql, parameters) as statement:
            if not statement:
                return self._error()
            in_savepoint = self.in_transaction() and sqlite.column_count(statement) and not sqlite.stmt_readonly(statement)
            if in_savepoint:
                self.query("SAVEPOINT before_exec")
            code = sqlite.step(statement)
            failure = None if code == DONE else ROWS_IN_EXEC if code == ROW else self._error()
            sqlite.commit_hook(self._db, REFUSE_COMMIT, None)
            sqlite.reset(statement)
            sqlite.commit_hook(self._db, None, None)
        if in_savepoint and self.in_transaction():
            if code == ROW:
                self.query("ROLLBACK TO before_exec")
            self.query("RELEASE before_exec")
        return failure or Result(last_insert_id=sqlite.last_insert_rowid(self._db) % 2**64, rows_affected=sqlite.changes(self._db))

    @contextmanager
    def _statement(self, sql: str, parameters: Sequence[Value]) -> Iterator[c_void_p]:
        """Null if it does not compile."""
        statement = c_void_p()
        with self._keeping_deferral():
            # A missing table makes SQLite check its schema, without keeping a snapshot. The second time it reads a changed one.
            for _ in range(2):
                self._sqlite.prepare_v2(self._db, b"SELECT 1 FROM sqlite_missing", -1, byref(statement), None)
        self.compiled = not self._sqlite.prepare_v2(self._db, sql.encode(), -1, byref(statement), None)
        try:
            for index, value in enumerate(parameters if statement else (), 1):
                self._bind(statement, index, value)
            yield statement
        finally:
            self._sqlite.finalize(statement)

    @contextmanager
    def _keeping_deferral(self) -> Iterator[None]:
        """For the oracle's own statements, whose implicit transactions would end defer_foreign_keys."""
        sqlite, statement = self._sqlite, c_void_p()
        sqlite.prepare_v2(self._db, b"PRAGMA defer_foreign_keys", -1, byref(statement), None)
        defers = sqlite.step(statement) == ROW and sqlite.column_int64(statement, 0)
        sqlite.finalize(statement)
        yield
        if defers and not self.in_transaction():
            sqlite.exec(self._db, b"PRAGMA defer_foreign_keys = 1", None, None, None)

    def _bind(self, statement: c_void_p, index: int, value: Value) -> None:
        if isinstance(value, int):
            self._sqlite.bind_int64(statement, index, c_int64(value))
        elif isinstance(value, float):
            self._sqlite.bind_double(statement, index, c_double(value))
        elif isinstance(value, str):
            self._sqlite.bind_text(statement, index, value.encode(), -1, TRANSIENT)
        elif isinstance(value, bytes):
            self._sqlite.bind_blob(statement, index, value, len(value), TRANSIENT)

    def _value(self, statement: c_void_p, column: int) -> Value:
        sqlite = self._sqlite
        kind = sqlite.column_type(statement, column)
        if kind == INTEGER:
            return sqlite.column_int64(statement, column)
        if kind == FLOAT:
            return sqlite.column_double(statement, column)
        if kind == NULL:
            return None
        content = ctypes.string_at(sqlite.column_blob(statement, column), sqlite.column_bytes(statement, column))
        # The protocol's texts cannot hold a NUL, so such a text is sent as a blob.
        return content.decode(errors="surrogateescape") if kind == TEXT and 0 not in content else content

    def _error(self) -> Result:
        return Result(self._sqlite.extended_errcode(self._db), self._sqlite.errmsg(self._db).decode(errors="surrogateescape"))
