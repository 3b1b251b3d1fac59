//! The program's SQLite, through the table of functions that extensions get.
#![expect(unsafe_code, reason = "SQLite is called through pointers")]

use std::ffi::{CStr, c_int};
use std::ptr;
use std::sync::atomic::{AtomicPtr, Ordering};

use libsqlite3_sys as ffi;

use crate::file::Intent;

static TABLE: AtomicPtr<ffi::sqlite3_api_routines> = AtomicPtr::new(ptr::null_mut());

/// Statements that change rows, and may commit without showing one.
const CHANGES: [&[u8]; 4] = [b"INSERT", b"UPDATE", b"DELETE", b"REPLACE"];

/// Whether the statement writes the temporary database alone.
fn makes_temporary(text: &[u8]) -> bool {
    let mut words = text.split(u8::is_ascii_whitespace).filter(|word| !word.is_empty());
    let mut next_is = |names: &[&[u8]]| {
        words.next().is_some_and(|word| names.iter().any(|name| word.eq_ignore_ascii_case(name)))
    };
    next_is(&[b"CREATE"]) && next_is(&[b"TEMP", b"TEMPORARY"])
}

/// Takes the table over. False: that of another SQLite of this process is in use, for whose connections this one is
/// wrong.
///
/// # Safety
/// `table` is the one that SQLite gave: it stays as long as the process.
pub unsafe fn set_table(table: *mut ffi::sqlite3_api_routines) -> bool {
    let before = TABLE.compare_exchange(ptr::null_mut(), table, Ordering::AcqRel, Ordering::Acquire);
    before.is_ok() || before == Err(table)
}

/// The table, once SQLite gave it.
pub fn table() -> Option<&'static ffi::sqlite3_api_routines> {
    // SAFETY: null, or by the contract of `set_table` a table that is never freed or changed.
    unsafe { TABLE.load(Ordering::Acquire).as_ref() }
}

/// What the running statement of a connection is going to do. Unknown is a read: SQLite asks for the write lock then.
///
/// # Safety
/// `db` is null or the connection on which the calling VFS method runs.
pub unsafe fn intent(db: *mut ffi::sqlite3) -> Intent {
    let Some(ffi::sqlite3_api_routines {
        next_stmt: Some(next),
        stmt_busy: Some(is_busy),
        stmt_readonly: Some(only_reads),
        sql: Some(sql),
        get_autocommit: Some(autocommit),
        column_count: Some(columns),
        ..
    }) = table()
    else {
        return Intent::Read;
    };
    if db.is_null() {
        return Intent::Read;
    }
    // SAFETY: the caller is within a call on this connection, so nobody closes it or its statements, and its mutex is
    // held by this thread.
    unsafe {
        let mut statement = next(db, ptr::null_mut());
        while !statement.is_null() {
            let text = sql(statement);
            let text = if text.is_null() { &[] } else { CStr::from_ptr(text).to_bytes() };
            if is_busy(statement) != 0 && only_reads(statement) == 0 && !makes_temporary(text) {
                let word = text.trim_ascii_start().split(|byte| !byte.is_ascii_alphabetic()).next();
                let changes =
                    CHANGES.iter().any(|name| word.is_some_and(|word| word.eq_ignore_ascii_case(name)));
                let alone = autocommit(db) != 0 && columns(statement) == 0;
                return Intent::Write { shows_no_row: changes && alone };
            }
            statement = next(db, statement);
        }
    }
    Intent::Read
}

/// A copy of the text in memory of SQLite's, which frees it; null without memory.
pub fn text(text: &str) -> *mut std::ffi::c_char {
    let Some(ffi::sqlite3_api_routines { malloc: Some(malloc), .. }) = table() else {
        return ptr::null_mut();
    };
    let Ok(bytes) = c_int::try_from(text.len() + 1) else { return ptr::null_mut() };
    // SAFETY: the memory has room for the text and a NUL.
    unsafe {
        let copy = malloc(bytes).cast::<u8>();
        if !copy.is_null() {
            ptr::copy_nonoverlapping(text.as_ptr(), copy, text.len());
            copy.add(text.len()).write(0);
        }
        copy.cast()
    }
}

#[cfg(test)]
mod tests {
    use super::makes_temporary;

    #[test]
    fn statements_that_make_temporary_tables_are_known() {
        for (text, expected) in [
            (&b" CREATE TEMP TABLE x AS SELECT 1"[..], true),
            (b"create\n temporary view x AS SELECT 1", true),
            (b"CREATE TABLE temp AS SELECT 1", false),
            (b"INSERT INTO temp SELECT 1", false),
            (b"", false),
        ] {
            assert_eq!(makes_temporary(text), expected);
        }
    }
}
