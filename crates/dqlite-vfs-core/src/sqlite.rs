//! The program's SQLite, through the table of its functions.
#![expect(unsafe_code, reason = "SQLite is called through pointers")]

mod extension_table;
mod functions;

use std::ffi::{CStr, CString, c_char, c_int, c_void};
use std::ptr;
use std::sync::OnceLock;

use libsqlite3_sys as ffi;

use crate::base::program::{Intent, Probe};
pub use extension_table::extension_function;
pub use functions::Functions;

static TABLE: OnceLock<Functions> = OnceLock::new();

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
/// `table` has the functions of one SQLite, which stays as long as the process.
pub unsafe fn set_table(table: Functions) -> bool {
    if TABLE.set(table).is_ok() {
        return true;
    }
    // One SQLite may have two tables, but has one default VFS.
    // SAFETY: by the contract above; a null name asks for that VFS.
    table.vfs_find.is_some_and(|find| unsafe { find(ptr::null()) } == find_vfs(None))
}

/// The VFS of this name, or the default one; null if there is none.
pub fn find_vfs(name: Option<&CStr>) -> *mut ffi::sqlite3_vfs {
    let find = table().and_then(|table| table.vfs_find);
    // SAFETY: a C string or null.
    find.map_or(ptr::null_mut(), |find| unsafe { find(name.map_or(ptr::null(), CStr::as_ptr)) })
}

/// Whether the URI of a database switches this parameter on.
///
/// # Safety
/// `name` is that of a main file, as SQLite passed it to `xOpen`.
pub unsafe fn has_parameter(name: ffi::sqlite3_filename, parameter: &CStr) -> bool {
    let boolean = table().and_then(|table| table.uri_boolean);
    // SAFETY: by the contract above.
    boolean.is_some_and(|boolean| unsafe { boolean(name, parameter.as_ptr(), 0) } != 0)
}

/// The table, once SQLite gave it.
pub fn table() -> Option<&'static Functions> {
    TABLE.get()
}

/// What the running statement of a connection is going to do. Unknown is a read: SQLite asks for the write lock then.
///
/// # Safety
/// `db` is null or the connection on which the calling VFS method runs.
pub unsafe fn intent(db: *mut ffi::sqlite3) -> Intent {
    let Some(Functions {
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
            if is_busy(statement) != 0
                && only_reads(statement) == 0
                && let text = sql(statement)
                && let text = if text.is_null() { &[] } else { CStr::from_ptr(text).to_bytes() }
                && !makes_temporary(text)
            {
                let word = text.trim_ascii_start().split(|byte| !byte.is_ascii_alphabetic()).next();
                let changes =
                    CHANGES.iter().any(|name| word.is_some_and(|word| word.eq_ignore_ascii_case(name)));
                let alone = autocommit(db) != 0 && columns(statement) == 0;
                return Intent::Write { shows_no_row: changes && alone };
            }
            statement = next(db, statement);
        }
        if autocommit(db) == 0 { Intent::Deferred } else { Intent::Read }
    }
}

/// Tells whether a connection that takes the write lock is within a call of SQLite: then its mutex is held. A connection
/// without a mutex is known to be, only if its statement commits by itself.
///
/// # Safety
/// As for [`intent`], and the probe is dropped before the connection is closed.
pub unsafe fn probe(db: *mut ffi::sqlite3) -> Probe {
    if let Some(&Functions {
        db_mutex: Some(of), mutex_try: Some(enter), mutex_leave: Some(leave), ..
    }) = table().filter(|_| !db.is_null())
        // SAFETY: by the contract above.
        && let mutex = unsafe { of(db) }.expose_provenance()
        && mutex != 0
    {
        return Box::new(move || {
            let mutex = ptr::with_exposed_provenance_mut(mutex);
            // SAFETY: the mutex lives as long as its connection, and any thread may try it.
            unsafe {
                let is_held = enter(mutex) != ffi::SQLITE_OK;
                if !is_held {
                    leave(mutex);
                }
                is_held
            }
        });
    }
    // SAFETY: by the contract above.
    let commits_by_itself = unsafe { writes_alone(db) };
    Box::new(move || commits_by_itself)
}

/// Whether a statement runs that writes outside a transaction and returns no row: SQLite commits before it returns.
///
/// # Safety
/// As for [`intent`].
unsafe fn writes_alone(db: *mut ffi::sqlite3) -> bool {
    let Some(Functions {
        next_stmt: Some(next),
        stmt_busy: Some(is_busy),
        sql: Some(sql),
        get_autocommit: Some(autocommit),
        column_count: Some(columns),
        ..
    }) = table().filter(|_| !db.is_null())
    else {
        return false;
    };
    // SAFETY: as in `intent`.
    unsafe {
        let found = |statement: *mut ffi::sqlite3_stmt| Some(statement).filter(|it| !it.is_null());
        let statements =
            std::iter::successors(found(next(db, ptr::null_mut())), |last| found(next(db, *last)));
        // BEGIN IMMEDIATE takes the lock before it ends autocommit.
        let begins = |text: *const c_char| {
            text.is_null()
                || CStr::from_ptr(text).to_bytes().windows(5).any(|word| word.eq_ignore_ascii_case(b"BEGIN"))
        };
        let mut running = statements.filter(|it| is_busy(*it) != 0).peekable();
        autocommit(db) != 0
            && running.peek().is_some()
            && running.all(|it| columns(it) == 0 && !begins(sql(it)))
    }
}

/// Whether exactly one statement of the connection is running. An open blob counts as one.
///
/// # Safety
/// As for [`intent`].
pub unsafe fn runs_one_statement(db: *mut ffi::sqlite3) -> bool {
    let Some(Functions { next_stmt: Some(next), stmt_busy: Some(is_busy), .. }) =
        table().filter(|_| !db.is_null())
    else {
        return false;
    };
    // SAFETY: as in `intent`.
    unsafe {
        let after = |last| Some(next(db, last)).filter(|it| !it.is_null());
        let statements = std::iter::successors(after(ptr::null_mut()), |last| after(*last));
        statements.filter(|it| is_busy(*it) != 0).count() == 1
    }
}

/// The names of a connection's databases.
///
/// # Safety
/// As for [`intent`], and no file is borrowed: SQLite may call it.
pub unsafe fn schemas(db: *mut ffi::sqlite3) -> Vec<CString> {
    unsafe extern "C" fn add(
        names: *mut c_void,
        count: c_int,
        row: *mut *mut c_char,
        _: *mut *mut c_char,
    ) -> c_int {
        // SAFETY: the list below, and a row of so many texts.
        unsafe {
            if count > 1 && !row.add(1).read().is_null() {
                (*names.cast::<Vec<CString>>()).push(CStr::from_ptr(row.add(1).read()).to_owned());
            }
        }
        ffi::SQLITE_OK
    }
    let mut names = Vec::new();
    if let Some(exec) = table().and_then(|table| table.exec).filter(|_| !db.is_null()) {
        // SAFETY: by the contract above; the list outlives the call.
        unsafe {
            exec(db, c"PRAGMA database_list".as_ptr(), Some(add), (&raw mut names).cast(), ptr::null_mut())
        };
    }
    names
}

/// Whether `file` is the main file of this database of the connection.
///
/// # Safety
/// As for [`intent`].
pub unsafe fn has_file(db: *mut ffi::sqlite3, schema: &CStr, file: *mut ffi::sqlite3_file) -> bool {
    let mut found: *mut ffi::sqlite3_file = ptr::null_mut();
    if let Some(control) = table().and_then(|table| table.file_control).filter(|_| !db.is_null()) {
        // SAFETY: by the contract above, and a place for a pointer.
        unsafe { control(db, schema.as_ptr(), ffi::SQLITE_FCNTL_FILE_POINTER, (&raw mut found).cast()) };
    }
    found == file
}

/// Runs a PRAGMA on one database of a connection. Fails with SQLite's code and text.
///
/// # Safety
/// As for [`schemas`], and `db` is not null.
pub unsafe fn run_pragma(db: *mut ffi::sqlite3, schema: &CStr, pragma: &str) -> Result<(), (c_int, String)> {
    let Some(Functions { exec: Some(exec), errmsg: Some(message), .. }) = table() else {
        return Ok(());
    };
    let quoted = schema.to_bytes().split(|byte| *byte == b'"').collect::<Vec<_>>().join(&b"\"\""[..]);
    let sql = [&b"PRAGMA \""[..], &quoted, b"\".", pragma.as_bytes(), b"\0"].concat();
    // SAFETY: by the contract above, and C strings.
    unsafe {
        match exec(db, sql.as_ptr().cast(), None, ptr::null_mut(), ptr::null_mut()) {
            ffi::SQLITE_OK => Ok(()),
            code => Err((code, CStr::from_ptr(message(db)).to_string_lossy().into_owned())),
        }
    }
}

/// A copy of the text in memory of SQLite's, which frees it; null without memory.
pub fn text(text: &str) -> *mut c_char {
    let Some(Functions { malloc: Some(malloc), .. }) = table() else {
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
