//! Interrupts of SQL that an extension runs.
#![expect(unsafe_code, reason = "an extension's function is a C function")]

use std::ffi::c_int;
use std::ptr::null_mut;

use super::{Conn, ffi, open, refusal, rows};

/// `search(code)` runs an endless query, and reports its failure with this code; 0 hides it.
unsafe extern "C" fn search(
    context: *mut ffi::sqlite3_context,
    _: c_int,
    values: *mut *mut ffi::sqlite3_value,
) {
    let sql = c"WITH n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n) SELECT count(*) FROM n";
    // SAFETY: SQLite passes the context of the call, and one value.
    unsafe {
        ffi::sqlite3_exec(
            ffi::sqlite3_context_db_handle(context),
            sql.as_ptr(),
            None,
            null_mut(),
            null_mut(),
        );
        let code = ffi::sqlite3_value_int(*values);
        if code != 0 {
            ffi::sqlite3_result_error_code(context, code);
        }
    }
}

fn interrupted() -> Conn {
    let mut conn = open();
    let db = conn.db.as_ptr();
    let name = c"search".as_ptr();
    // SAFETY: the connection is open, and the function needs no data.
    unsafe {
        ffi::sqlite3_create_function_v2(
            db,
            name,
            1,
            ffi::SQLITE_UTF8,
            null_mut(),
            Some(search),
            None,
            None,
            None,
        )
    };
    rows(&mut conn, "CREATE TABLE t(a NOT NULL)").unwrap();
    conn.interrupter().interrupt();
    conn
}

#[test]
fn a_stopped_statement_is_interrupted_whatever_an_extension_reports() {
    for sql in
        ["SELECT search(1)", "SELECT search(11)", "SELECT search(0)", "INSERT INTO t VALUES(search(1))"]
    {
        assert_eq!(refusal(&mut interrupted(), sql), (9, "interrupted".to_owned()), "{sql}");
    }
}

#[test]
fn a_statement_that_the_interrupt_did_not_stop_keeps_its_outcome() {
    assert_eq!(refusal(&mut interrupted(), "INSERT INTO t VALUES(NULL)").0, 1299);
    assert_eq!(rows(&mut interrupted(), "INSERT INTO t VALUES(search(0) IS NULL)"), Ok(vec![]));
}
