"""Calls the SQL functions of the loadable library."""

import atexit
import os
import sqlite3
import sys
from contextlib import suppress
from typing import Any

PATH = os.path.join(os.path.dirname(os.path.abspath(__file__)), "libdqliteembed" + (".dylib" if sys.platform == "darwin" else ".so"))
# Python runs signal handlers only between calls.
WAIT_SECONDS = 0.05
# The connections that no call is using, by process ID. Opening one takes longer than most calls.
_idle: dict[int, list[sqlite3.Connection]] = {}


class Error(Exception):
    """A failure of a node. Its databases raise the exceptions of `sqlite3`."""

    __module__ = "dqlite_embed"

    def __init__(self, message: str, kind: str = "failed") -> None:
        super().__init__(message)
        self.kind = kind
        """The cause, for programs: `invalid-option`, `timed-out` and so on."""


def call(function: str, *arguments: object) -> Any:
    """Text comes back as bytes. Threads and forked children share no connection."""
    idle = _idle.setdefault(os.getpid(), [])
    try:
        db = idle.pop()
    except IndexError:
        db = _connect()
    try:
        db.text_factory = bytes
        return db.execute(f"SELECT dqlite_{function}({','.join('?' * len(arguments))})", arguments).fetchone()[0]
    except sqlite3.OperationalError as error:
        kind, _, message = str(error).partition(": ")
        raise Error(message, kind) from None
    finally:
        idle.append(db)


def call_interruptibly(function: str, *arguments: object) -> Any:
    """An exception of a signal handler, such as KeyboardInterrupt, cancels the call, and is raised when that has ended."""
    number = call("async", function, *arguments)
    try:
        return _result(number)
    finally:
        if call("cancel", number):
            with suppress(Error):
                _result(number)


def _result(number: int) -> Any:
    while (result := call("await", number, WAIT_SECONDS)) is None:
        pass
    return result


@atexit.register
def _close_idle() -> None:
    for db in _idle.pop(os.getpid(), []):
        db.close()


def _connect() -> sqlite3.Connection:
    if not hasattr(sqlite3.Connection, "load_extension"):
        _load_into_next_connection()
        return sqlite3.connect(":memory:", check_same_thread=False)
    db = sqlite3.connect(":memory:", check_same_thread=False)
    try:
        db.enable_load_extension(True)
        db.load_extension(PATH)
    except sqlite3.Error as error:
        db.close()
        raise Error(f"cannot load {PATH}: {error}") from None
    return db


def _load_into_next_connection() -> None:
    # Only here: some builds of Python lack ctypes.
    import _sqlite3
    import ctypes

    try:
        load_next = ctypes.CDLL(PATH).sqlite3_dqliteembed_load_next
        # A module without a file is part of the interpreter.
        module = ctypes.CDLL(getattr(_sqlite3, "__file__", None))
    except OSError as error:
        raise Error(f"cannot load {PATH}: {error}") from None
    load_next.restype = ctypes.c_char_p
    if message := load_next(ctypes.c_void_p(module._handle)):
        raise Error(f"this Python's sqlite3 cannot load extensions, and {message.decode()}")
