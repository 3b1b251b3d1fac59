"""Checks, by their effects, what the VFS needs of SQLite and SQLite does not promise. usage: assumptions.py STUB PROVISIONAL_STUB
It prints SQLite's version. Python's own module does not load on every release, so this calls the C API."""

import ctypes
import re
import sys
from ctypes import POINTER, byref, c_char_p, c_int, c_void_p

ctypes.CDLL("libsqlite3.so.0", ctypes.RTLD_GLOBAL)
# The preloaded VFS comes first.
API = ctypes.CDLL(None)
API.sqlite3_errmsg.restype = API.sqlite3_libversion.restype = c_char_p
ON_ROW = ctypes.CFUNCTYPE(c_int, c_void_p, c_int, POINTER(c_char_p), c_void_p)
ON_BUSY = ctypes.CFUNCTYPE(c_int, c_void_p, c_int)
READWRITE_WITH_URI, CREATE = 0x42, 0x4
STUB, PROVISIONAL = sys.argv[1:]


class Connection:
    def __init__(self, name, flags=READWRITE_WITH_URI):
        self.db = c_void_p()
        assert API.sqlite3_open_v2(name.encode(), byref(self.db), flags, None) == 0

    def __call__(self, sql):
        """The first value of each row."""
        values = []
        code = API.sqlite3_exec(self.db, sql.encode(), ON_ROW(lambda _, __, row, ___: values.append(row[0].decode()) or 0), None, None)
        assert code == 0, (sql, code, API.sqlite3_errmsg(self.db))
        return values

    def begins_of(self, sql):
        before, *_, after = self(f"PRAGMA dqlite_status; {sql}; PRAGMA dqlite_status")
        return int(re.search(r"(\d+) begins", after)[1]) - int(re.search(r"(\d+) begins", before)[1])


def a_file_is_told_its_connection():
    """Without SQLITE_FCNTL_PDB, the write would begin as a read, and then ask again."""
    assert main.begins_of("INSERT INTO t VALUES(1)") == 1


def reads_show_the_start_of_a_transaction_without_locks():
    lockless = Connection(f"file:{STUB}?nolock=1")
    # The read at the open must not begin a transaction, and each later check of the cache must.
    for value in "23":
        main(f"UPDATE t SET a = {value}")
        assert lockless("SELECT a FROM t") == [value]


def beside_a_rival(goes_on):
    """A connection whose busy handler lets the rival commit. A handler that gives up counts as none."""
    other, due = Connection(STUB), ["COMMIT"]

    @ON_BUSY
    def commit_the_rival(*_):
        while due:
            main(due.pop())
        return goes_on

    API.sqlite3_busy_handler(other.db, commit_the_rival, None)
    main("BEGIN IMMEDIATE; DELETE FROM t; INSERT INTO t VALUES(7)")
    other.handler = commit_the_rival
    return other


def a_refused_write_lock_restarts_the_statement(goes_on):
    """With a handler xLock returns SQLITE_BUSY, and otherwise SQLITE_SCHEMA."""
    assert beside_a_rival(goes_on)("CREATE TABLE IF NOT EXISTS u AS SELECT a + 1 FROM t; SELECT * FROM u; DROP TABLE u") == ["8"]


def the_first_prepare_function_needs_no_restart_to_change_rows():
    other, statement = beside_a_rival(goes_on=False), c_void_p()
    assert API.sqlite3_prepare(other.db, b"INSERT INTO t SELECT a + 1 FROM t", -1, byref(statement), None) == 0
    assert (API.sqlite3_step(statement), API.sqlite3_finalize(statement), other("SELECT a FROM t")) == (101, 0, ["7", "8"])


def the_exclusive_lock_precedes_a_commit_and_a_journal_precedes_changes():
    """The second begin confirms the version. Only a transaction without changes needs that."""
    db = Connection(PROVISIONAL)
    db("CREATE TABLE t(a)")
    assert db.begins_of("BEGIN IMMEDIATE; COMMIT") == 2
    assert db.begins_of("BEGIN IMMEDIATE; INSERT INTO t VALUES(1); COMMIT") == 1


def the_value_of_a_pragma_can_be_overwritten():
    assert main("PRAGMA page_size = 1024; VACUUM; PRAGMA page_size") == ["4096"]
    assert main("VACUUM INTO 'copy'; ATTACH 'copy' AS copy; PRAGMA copy.page_size") == ["4096"]


def exclusive_mode_stays_with_a_local_main_file():
    """SQLite can be asked for that mode during an ATTACH, and a PRAGMA's value can be replaced for a local file too."""
    attach = f"ATTACH '{STUB}' AS stub"
    for name in "local", ":memory:":
        db = Connection(name, READWRITE_WITH_URI | CREATE)
        db("PRAGMA locking_mode = EXCLUSIVE")
        assert API.sqlite3_exec(db.db, attach.encode(), None, None, None) == 14
        db(f"PRAGMA locking_mode = NORMAL; {attach}")
        API.sqlite3_close(db.db)
    for script, answer in [
        (f"PRAGMA main.locking_mode = EXCLUSIVE; {attach}", "exclusive"),
        (f"{attach}; PRAGMA main.locking_mode = EXCLUSIVE", "exclusive"),
        (f"{attach}; PRAGMA LOCKING_MODE = Exclusive", "normal"),
    ]:
        db = Connection("local")
        assert db(f"{script}; PRAGMA main.locking_mode") == [answer, "exclusive"]
        for value in "45":
            main(f"DELETE FROM t; INSERT INTO t VALUES({value})")
            assert db("SELECT a FROM t") == [value]
        API.sqlite3_close(db.db)
    assert Connection(PROVISIONAL)(f"PRAGMA locking_mode = EXCLUSIVE; {attach}; SELECT a FROM stub.t") == ["exclusive", "5"]


main = Connection(STUB)
main("CREATE TABLE t(a)")
a_file_is_told_its_connection()
reads_show_the_start_of_a_transaction_without_locks()
a_refused_write_lock_restarts_the_statement(goes_on=False)
a_refused_write_lock_restarts_the_statement(goes_on=True)
the_first_prepare_function_needs_no_restart_to_change_rows()
the_exclusive_lock_precedes_a_commit_and_a_journal_precedes_changes()
the_value_of_a_pragma_can_be_overwritten()
exclusive_mode_stays_with_a_local_main_file()
print(API.sqlite3_libversion().decode())
