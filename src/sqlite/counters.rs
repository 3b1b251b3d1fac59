//! SQLite's counters of the work that statements have done.
#![expect(unsafe_code, reason = "calls SQLite")]

use libsqlite3_sys as ffi;

use super::{Conn, StmtId, threads};

impl Conn {
    /// Takes the statement's counts of full-scan steps, sorts, and rows in automatic indexes.
    pub fn take_scan_counts(&mut self, id: StmtId) -> [u64; 3] {
        let _guard = threads::enter();
        let Some(statement) = self.statements.get(id) else { return [0; 3] };
        [ffi::SQLITE_STMTSTATUS_FULLSCAN_STEP, ffi::SQLITE_STMTSTATUS_SORT, ffi::SQLITE_STMTSTATUS_AUTOINDEX]
            .map(|counter| statement.status(counter, true).cast_unsigned().into())
    }

    /// The rows that the statement has just changed; 0 unless it is an INSERT, UPDATE or DELETE.
    pub fn changed_rows(&self, id: StmtId) -> u64 {
        if self.writes_rows(id) { self.changes().cast_unsigned().into() } else { 0 }
    }

    /// Takes the number of pages that the connection has written.
    pub fn take_pages_written(&mut self) -> u64 {
        let _guard = threads::enter();
        let mut pages = 0;
        let mut unused = 0;
        let counter = ffi::SQLITE_DBSTATUS_CACHE_WRITE;
        // SAFETY: the handle is open, and both numbers have a place.
        unsafe { ffi::sqlite3_db_status(self.db.as_ptr(), counter, &raw mut pages, &raw mut unused, 1) };
        pages.cast_unsigned().into()
    }
}
