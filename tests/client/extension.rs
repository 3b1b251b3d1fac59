//! Functions that the program registers with SQLite for all connections.

#![allow(unsafe_code, reason = "an automatic extension is a C function")]

use std::ffi::{c_char, c_int, c_void};
use std::sync::atomic::{AtomicUsize, Ordering};

use rusqlite::ffi;

use crate::{connect, serve};

static EFFECTS: AtomicUsize = AtomicUsize::new(0);

/// `program_answer()` gives 42.
unsafe extern "C" fn answer(context: *mut ffi::sqlite3_context, _: c_int, _: *mut *mut ffi::sqlite3_value) {
    // SAFETY: SQLite calls this with the context of the call.
    unsafe { ffi::sqlite3_result_int(context, 42) };
}

/// `program_effect()` counts its calls, and gives NULL.
unsafe extern "C" fn effect(_: *mut ffi::sqlite3_context, _: c_int, _: *mut *mut ffi::sqlite3_value) {
    EFFECTS.fetch_add(1, Ordering::Relaxed);
}

unsafe extern "C" fn register(
    db: *mut ffi::sqlite3,
    _: *mut *mut c_char,
    _: *const ffi::sqlite3_api_routines,
) -> c_int {
    let none = std::ptr::null_mut::<c_void>();
    let flags = ffi::SQLITE_UTF8 | ffi::SQLITE_DETERMINISTIC;
    // SAFETY: SQLite calls this with a connection that is being opened.
    unsafe {
        let name = c"program_effect".as_ptr();
        ffi::sqlite3_create_function_v2(db, name, 0, ffi::SQLITE_UTF8, none, Some(effect), None, None, None);
        let name = c"program_answer".as_ptr();
        ffi::sqlite3_create_function_v2(db, name, 0, flags, none, Some(answer), None, None, None)
    }
}

#[test]
fn functions_of_automatic_extensions_work_in_statements() {
    // SAFETY: the function has the signature of an extension's entry point and lives as long as the process.
    assert_eq!(unsafe { ffi::sqlite3_auto_extension(Some(register)) }, ffi::SQLITE_OK);
    let (_node, mut client) = serve();
    assert_eq!(client.query("SELECT program_answer()", &[]).integer(), 42);
    client.exec("CREATE TABLE t(a); INSERT INTO t VALUES(program_answer() + 1)", &[]).assert_ok();
    client.exec("CREATE INDEX i ON t(a + program_answer())", &[]).assert_ok();
    assert_eq!(client.query("SELECT a FROM t WHERE a + program_answer() = 85", &[]).integer(), 43);
    client.exec("CREATE VIEW v AS SELECT a - program_answer() AS b FROM t", &[]).assert_ok();
    assert_eq!(client.query("SELECT b FROM v", &[]).integer(), 1);
    let table = "CREATE TABLE u(a CHECK (a < program_answer()), b AS (a + program_answer()) STORED)";
    client.exec(table, &[]).assert_ok();
    assert_eq!(client.exec("INSERT INTO u VALUES(42)", &[]).code(), 275);
    client
        .exec(
            "INSERT INTO u VALUES(1); CREATE TRIGGER g AFTER INSERT ON t BEGIN \
                 UPDATE u SET a = new.a - program_answer(); END; INSERT INTO t VALUES(44)",
            &[],
        )
        .assert_ok();
    assert_eq!(client.query("SELECT b FROM u", &[]).integer(), 44);
}

#[test]
fn a_function_that_is_not_deterministic_never_runs_twice_for_one_read() {
    // SAFETY: the function has the signature of an extension's entry point and lives as long as the process.
    assert_eq!(unsafe { ffi::sqlite3_auto_extension(Some(register)) }, ffi::SQLITE_OK);
    let (node, mut first) = serve();
    let mut other = connect(&node);
    let schema = "CREATE TABLE t(a); CREATE TABLE u(a); INSERT INTO t VALUES(1), (2);
                  CREATE VIEW v AS SELECT Program_Effect() IS NULL FROM t WHERE rowid = 1";
    first.exec(schema, &[]).assert_ok();
    let same_page = "UPDATE t SET a = a + 1 WHERE rowid = 2";
    let elsewhere = "INSERT INTO u VALUES(1)";
    for (read, change, calls, is_refused) in [
        ("SELECT program_answer() FROM t WHERE rowid = 1", same_page, 0, false),
        ("SELECT * FROM v", elsewhere, 1, false),
        ("SELECT * FROM v", same_page, 2, true),
    ] {
        first.exec("BEGIN", &[]).assert_ok();
        first.query(read, &[]).integer();
        other.exec(change, &[]).assert_ok();
        let written = first.exec("INSERT INTO u VALUES(2)", &[]);
        match is_refused {
            true => assert_eq!(written.code(), 517),
            false => drop(written.assert_ok()),
        }
        assert_eq!(EFFECTS.load(Ordering::Relaxed), calls, "{read}; {change}");
        first.exec("COMMIT", &[]).assert_ok();
    }
}
