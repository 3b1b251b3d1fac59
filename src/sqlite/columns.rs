//! The result columns of a statement: names, declared types and values.
#![expect(unsafe_code, reason = "calls SQLite")]

use std::ffi::{CStr, c_char, c_int};
use std::marker::PhantomData;
use std::slice;

use libsqlite3_sys as ffi;

use super::codes::{self, SqlError};
use super::{Conn, StmtId, ValueRef, threads};
use crate::base::memory;
use crate::base::sql_tokens::Tokens;

/// Our VFS's answer to `PRAGMA journal_mode`.
const JOURNAL_MODE: &[u8] = b"wal";

impl Conn {
    /// A text property of a column; the client may have made it as long as a statement can be.
    fn column_text(
        &self,
        id: StmtId,
        column: usize,
        call: unsafe extern "C" fn(*mut ffi::sqlite3_stmt, c_int) -> *const c_char,
    ) -> Result<Option<Vec<u8>>, SqlError> {
        let _guard = threads::enter();
        let (Some(raw), Ok(column)) = (self.raw(id), c_int::try_from(column)) else { return Ok(None) };
        // SAFETY: the statement is live; a column that does not exist gives null.
        let text = unsafe { call(raw, column) };
        if text.is_null() {
            return Ok(None);
        }
        // SAFETY: not null, so NUL-terminated, and valid until the next call: it is copied.
        let text = unsafe { CStr::from_ptr(text) }.to_bytes();
        memory::concat(&[text]).map(Some).ok_or_else(no_memory)
    }

    /// The name of a result column.
    ///
    /// # Errors
    /// [`SqlError`] when there is no memory for it.
    pub fn column_name(&self, id: StmtId, column: usize) -> Result<Vec<u8>, SqlError> {
        let name = self.column_text(id, column, ffi::sqlite3_column_name)?.unwrap_or_default();
        // When a VFS answers a PRAGMA, SQLite uses the answer as the column name. Our VFS returns a row only for this
        // one.
        Ok(if name == JOURNAL_MODE && self.is_pragma(id) { b"journal_mode".to_vec() } else { name })
    }

    fn is_pragma(&self, id: StmtId) -> bool {
        Tokens::new(self.text(id)).accept(&["PRAGMA"])
    }

    /// The declared type of the table column that a result column shows, if it is one.
    ///
    /// # Errors
    /// [`SqlError`] when there is no memory for it.
    pub fn column_decltype(&self, id: StmtId, column: usize) -> Result<Option<Vec<u8>>, SqlError> {
        self.column_text(id, column, ffi::sqlite3_column_decltype)
    }

    /// A value of the current row; NULL when there is no row or no such column.
    ///
    /// # Errors
    /// [`SqlError`] when SQLite has no memory to lay it out.
    pub fn column(&self, id: StmtId, column: usize) -> Result<ValueRef<'_>, SqlError> {
        self.row(id).value(column)
    }

    /// The current row of a statement.
    pub fn row(&self, id: StmtId) -> Row<'_> {
        Row { raw: self.raw(id), conn: PhantomData, _guard: threads::enter() }
    }
}

/// The current row of a statement. It holds SQLite's lock, if there is one, for all its values.
#[derive(Debug)]
pub struct Row<'a> {
    raw: Option<*mut ffi::sqlite3_stmt>,
    conn: PhantomData<&'a Conn>,
    _guard: threads::Guard,
}

impl<'a> Row<'a> {
    /// The value in a column; NULL when there is no row or no such column.
    ///
    /// # Errors
    /// [`SqlError`] when SQLite has no memory to lay it out.
    #[inline]
    pub fn value(&self, column: usize) -> Result<ValueRef<'a>, SqlError> {
        let (Some(raw), Ok(column)) = (self.raw, c_int::try_from(column)) else {
            return Ok(ValueRef::Null);
        };
        // SAFETY: the statement is live. SQLite keeps the bytes of a text or blob until the statement is
        // stepped, reset or finalized, all of which need `&mut Conn`. Texts are stored as UTF-8, so asking
        // twice converts nothing; the length is asked after the pointer, as SQLite demands.
        //
        // The value is unprotected, and SQLite documents that reading such a value is not thread-safe. Its
        // source shows that this use is safe: `sqlite3_column_int64` and its siblings call these same functions
        // under the connection's mutex. With `SQLITE_OPEN_NOMUTEX` there is no such mutex, and only one thread
        // at a time uses a `Conn`.
        Ok(unsafe {
            let value = ffi::sqlite3_column_value(raw, column);
            match ffi::sqlite3_value_type(value) {
                ffi::SQLITE_INTEGER => ValueRef::Integer(ffi::sqlite3_value_int64(value)),
                ffi::SQLITE_FLOAT => ValueRef::Float(ffi::sqlite3_value_double(value)),
                ffi::SQLITE_TEXT => {
                    let start = ffi::sqlite3_value_text(value);
                    if start.is_null() {
                        // Only the functions for columns pass a failed allocation on to the statement.
                        ffi::sqlite3_column_type(raw, column);
                        return Err(no_memory());
                    }
                    ValueRef::Text(bytes(start, ffi::sqlite3_value_bytes(value)))
                }
                // A zeroblob is allocated here, so blobs use the functions for columns.
                ffi::SQLITE_BLOB => return read_blob(raw, column),
                _ => ValueRef::Null,
            }
        })
    }
}

/// # Safety
/// The statement is live, and keeps its row for `'a`.
#[inline]
unsafe fn read_blob<'a>(raw: *mut ffi::sqlite3_stmt, column: c_int) -> Result<ValueRef<'a>, SqlError> {
    // SAFETY: the caller's contract. The length is asked after the pointer.
    unsafe {
        let start = ffi::sqlite3_column_blob(raw, column).cast::<u8>();
        let length = ffi::sqlite3_column_bytes(raw, column);
        // Null is valid for an empty blob. Otherwise it means that an allocation failed.
        if start.is_null() && length > 0 {
            return Err(no_memory());
        }
        Ok(ValueRef::Blob(bytes(start, length)))
    }
}

fn no_memory() -> SqlError {
    SqlError::new(codes::NOMEM, "out of memory")
}

/// # Safety
/// `start` is null, or has `length` bytes that live for `'a`.
unsafe fn bytes<'a>(start: *const u8, length: c_int) -> &'a [u8] {
    match usize::try_from(length) {
        // SAFETY: the caller's contract.
        Ok(length) if length > 0 && !start.is_null() => unsafe { slice::from_raw_parts(start, length) },
        _ => &[],
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sqlite::ConnOptions;

    #[test]
    fn a_connection_has_no_mutex_that_its_values_would_need() {
        let conn = Conn::open_memory(&ConnOptions::default()).unwrap();
        // SAFETY: the handle is open.
        assert!(unsafe { ffi::sqlite3_db_mutex(conn.db.as_ptr()) }.is_null());
    }

    #[test]
    fn constants_keep_their_values_from_row_to_row() {
        let mut conn = Conn::open_memory(&ConnOptions::default()).unwrap();
        let id =
            conn.prepare(b"SELECT 'a', zeroblob(2), * FROM (VALUES(1), (2))", false).unwrap().id.unwrap();
        for number in [1, 2] {
            conn.step(id).unwrap();
            let row = conn.row(id);
            assert_eq!(
                [0, 1, 2, 3].map(|column| row.value(column).unwrap()),
                [ValueRef::Text(b"a"), ValueRef::Blob(&[0, 0]), ValueRef::Integer(number), ValueRef::Null]
            );
        }
    }
}
