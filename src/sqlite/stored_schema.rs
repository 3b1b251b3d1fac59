//! Nesting depth of the statements in schema tables, which clients may write like any rows.
#![expect(unsafe_code, reason = "calls SQLite")]

use std::collections::BTreeMap;
use std::ffi::{CStr, CString, c_int};
use std::ptr::{null, null_mut};

use libsqlite3_sys as ffi;

use super::codes::{self, SqlError};
use super::nesting::{self, TooDeep, Views};

/// The name of the replicated database. All others belong to one connection.
pub(super) const MAIN: &CStr = c"main";

/// The views that a connection may have in memory, for each of its databases.
///
/// SQLite does not notice that rows of the schema table are deleted or changed. It keeps those views, and new ones may
/// extend their chains.
#[derive(Debug, Default)]
pub(super) struct KnownViews {
    databases: BTreeMap<CString, Views>,
    is_stale: bool,
}

impl KnownViews {
    /// Whether SQLite must forget its schema, because of views that are not stored any more.
    pub(super) fn is_stale(&self) -> bool {
        self.is_stale
    }

    /// Adds the views that are stored now, and checks those.
    pub(super) fn add(&mut self, stored: Vec<(CString, Views)>) -> Result<(), TooDeep> {
        for (database, views) in stored {
            views.check()?;
            self.is_stale |= !self.databases.entry(database).or_default().merge(views);
        }
        Ok(())
    }
}

/// Checks one row of a schema table, without the views that it reads.
pub(super) fn check_definition(name: &[u8], sql: &[u8]) -> Result<(), TooDeep> {
    nesting::check(sql, || format!("the definition of {}", String::from_utf8_lossy(name)))
}

/// Checks each row of a database's schema table, and the chains of its views.
///
/// # Safety
/// `db` is an open connection that this thread uses.
pub(super) unsafe fn check_definitions(db: *mut ffi::sqlite3, database: &CStr) -> Result<(), SqlError> {
    let mut views = Views::default();
    let check = |name: &[u8], sql: &[u8]| {
        // VACUUM would run it, and it could add rows that are not checked.
        if sql.starts_with(b"INS") {
            let text = format!("malformed database schema ({})", String::from_utf8_lossy(name));
            return Err(SqlError::new(codes::CORRUPT, text));
        }
        check_definition(name, sql).map_err(|found| found.error)?;
        views.add(sql)
    };
    // SAFETY: the caller's contract.
    unsafe { each_row(db, &definitions_query(database), check) }?;
    views.check().map_err(|found| found.error)
}

/// The views of the databases that are in a transaction. SQLite does not say whose schema it reads, and a read of
/// another database would pin a version.
///
/// # Safety
/// `db` is an open connection that this thread uses.
pub(super) unsafe fn views(db: *mut ffi::sqlite3) -> Result<Vec<(CString, Views)>, SqlError> {
    let mut found = Vec::new();
    // SAFETY: the caller's contract.
    for name in unsafe { databases(db) }? {
        // SAFETY: the caller's contract, and a name that ends with a NUL.
        if unsafe { ffi::sqlite3_txn_state(db, name.as_ptr()) } <= ffi::SQLITE_TXN_NONE {
            continue;
        }
        let mut views = Views::default();
        // SAFETY: the caller's contract.
        match unsafe { each_row(db, &definitions_query(&name), |_, sql| views.add(sql)) } {
            // No such table: SQLite has not begun to read this schema, and it is checked then.
            Err(error) if error.code == codes::ERROR => {}
            read => read.map(|()| found.push((name, views)))?,
        }
    }
    Ok(found)
}

/// The names of the connection's databases.
///
/// # Safety
/// `db` is an open connection that this thread uses.
pub(super) unsafe fn databases(db: *mut ffi::sqlite3) -> Result<Vec<CString>, SqlError> {
    let mut names = Vec::new();
    let add = |_: &[u8], name: &[u8]| {
        names.extend(CString::new(name));
        Ok(())
    };
    // SAFETY: the caller's contract.
    unsafe { each_row(db, b"PRAGMA database_list", add) }?;
    Ok(names)
}

fn definitions_query(database: &CStr) -> Vec<u8> {
    let quoted = database.to_bytes().split(|byte| *byte == b'"').collect::<Vec<_>>().join(&b"\"\""[..]);
    [b"SELECT name, sql FROM \"", &quoted[..], b"\".sqlite_master"].concat()
}

/// Runs a query, and gives `take` the first two columns of each row.
///
/// # Safety
/// `db` is an open connection that this thread uses.
unsafe fn each_row(
    db: *mut ffi::sqlite3,
    query: &[u8],
    mut take: impl FnMut(&[u8], &[u8]) -> Result<(), SqlError>,
) -> Result<(), SqlError> {
    let (length, mut statement) = (c_int::try_from(query.len()).unwrap_or(c_int::MAX), null_mut());
    // SAFETY: the caller's contract, and a text of at least this length. Each row's text is used before the next
    // step. Finalizing takes a null statement too, and the text of a code is static.
    unsafe {
        let mut code =
            ffi::sqlite3_prepare_v2(db, query.as_ptr().cast(), length, &raw mut statement, &mut null());
        let mut taken = Ok(());
        while matches!(code, ffi::SQLITE_OK | ffi::SQLITE_ROW) && taken.is_ok() {
            code = ffi::sqlite3_step(statement);
            if code == ffi::SQLITE_ROW {
                taken = text(statement, 0).and_then(|first| take(first, text(statement, 1)?));
            }
        }
        ffi::sqlite3_finalize(statement);
        match code {
            ffi::SQLITE_ROW | ffi::SQLITE_DONE => taken,
            _ => Err(SqlError::new(code, CStr::from_ptr(ffi::sqlite3_errstr(code)).to_bytes())),
        }
    }
}

/// A column as SQLite reads it for the schema: a text up to its first NUL; empty for NULL.
///
/// # Safety
/// `statement` has a row, and is not stepped or finalized during `'a`.
pub(super) unsafe fn text<'a>(
    statement: *mut ffi::sqlite3_stmt,
    column: c_int,
) -> Result<&'a [u8], SqlError> {
    // SAFETY: the caller's contract; a text that is not null ends with a NUL.
    unsafe {
        if ffi::sqlite3_column_type(statement, column) == ffi::SQLITE_NULL {
            return Ok(&[]);
        }
        match ffi::sqlite3_column_text(statement, column) {
            start if start.is_null() => Err(SqlError::new(codes::NOMEM, "out of memory")),
            start => Ok(CStr::from_ptr(start.cast()).to_bytes()),
        }
    }
}
