"""Makes `sqlite3` report the failed commit of a write with RETURNING.

Outside a transaction such a write commits after its last row, or when it is reset, and `sqlite3` loses the error code of a
reset. So the cursors here read all its rows in `execute`, and hand them out later.
"""

import functools
import os
import re
import sqlite3
from collections.abc import Callable, Iterator
from contextlib import suppress
from itertools import islice
from typing import Any

# Comments, strings and quoted names, which are skipped whole; then words and parameters.
_TOKENS = re.compile(r"""--[^\n]*|/\*.*?(?:\*/|\Z)|'[^']*'|"[^"]*"|`[^`]*`|\[[^\]]*\]|([:@#]?[\w$\x80-\U0010ffff]+)""", re.DOTALL)
_FETCHES = ("fetchone", "fetchmany", "fetchall", "__next__", "__iter__")
_FOLDER = f"{os.sep}dqlite-embed{os.sep}"


class Cursor(sqlite3.Cursor):
    """A cursor that finishes a write before `execute` returns."""

    # The rest of the rows of a finished write.
    __rows: Iterator[Any] | None = None

    def execute(self, sql: str, /, *arguments: Any, **keywords: Any) -> Any:
        self.__rows = None
        result = super().execute(sql, *arguments, **keywords)
        if "returning" in sql.lower() and not self.connection.in_transaction and _has_returning(sql):
            try:
                self.__rows = iter(super().fetchall())
            except sqlite3.OperationalError:
                # The program sees this failure, so its next statement need not repeat it.
                with suppress(sqlite3.Error):
                    sqlite3.Cursor(self.connection).execute("PRAGMA dqlite_last_code = keep").close()
                raise
        return result

    def executemany(self, *arguments: Any, **keywords: Any) -> Any:
        self.__rows = None
        return super().executemany(*arguments, **keywords)

    def executescript(self, *arguments: Any, **keywords: Any) -> Any:
        self.__rows = None
        return super().executescript(*arguments, **keywords)

    def close(self) -> None:
        self.__rows = None
        super().close()

    def fetchone(self) -> Any:
        return super().fetchone() if self.__rows is None else next(self.__rows, None)

    def fetchmany(self, size: int | None = None) -> list[Any]:
        size = self.arraysize if size is None else size
        # This also checks the size.
        rows = super().fetchmany(size)
        return rows if self.__rows is None else list(islice(self.__rows, size if size > 0 else None))

    def fetchall(self) -> list[Any]:
        return super().fetchall() if self.__rows is None else list(self.__rows)

    def __next__(self) -> Any:
        return super().__next__() if self.__rows is None else next(self.__rows)


class Connection(sqlite3.Connection):
    """A connection whose cursors finish their writes."""

    def cursor(self, factory: Any = sqlite3.Cursor) -> Any:
        return super().cursor(_corrected(factory) if isinstance(factory, type) else factory)

    def execute(self, sql: str, parameters: Any = (), /) -> sqlite3.Cursor:
        return super().cursor(Cursor).execute(sql, parameters)


def _has_returning(sql: str) -> bool:
    """SQLite reserves that keyword, so only a write can have it."""
    return any(word.lower() == "returning" for word in _TOKENS.findall(sql))


@functools.lru_cache
def _corrected(factory: type) -> type:
    """Django has a class of its own. One that fetches in its own way stays as it is, since it might miss the rows."""
    if factory is sqlite3.Cursor:
        return Cursor
    if any(getattr(factory, name, None) is not getattr(sqlite3.Cursor, name) for name in _FETCHES):
        return factory
    return type(factory.__name__, (Cursor, factory), {"__module__": factory.__module__})


def _is_replicated(database: Any) -> bool:
    """Whether a path or URI leads into the folder of a node."""
    try:
        path = os.fsdecode(database).removeprefix("file:")
        # Resolving links takes a system call for each folder.
        return _FOLDER in os.path.normpath(path) or _FOLDER in os.path.realpath(path)
    except (OSError, TypeError, ValueError):
        return False


def _with_factory(connect: Callable[..., Any]) -> Any:
    @functools.wraps(connect)
    def corrected(database: Any, **keywords: Any) -> Any:
        if _is_replicated(database):
            keywords.setdefault("factory", Connection)
        return connect(database, **keywords)

    return corrected


@functools.cache
def correct_connect() -> None:
    """Changes the default factory of `sqlite3.connect` for replicated databases, since libraries open them by path."""
    sqlite3.connect = _with_factory(sqlite3.connect)
    sqlite3.dbapi2.connect = _with_factory(sqlite3.dbapi2.connect)
