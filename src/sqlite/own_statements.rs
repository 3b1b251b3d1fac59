//! The library's own statements, which run from their text to their end in one call.

use super::codes::{self, SqlError};
use super::{Conn, Step, StmtId, ValueRef, threads};
use crate::base::Part;

impl Conn {
    /// Pins a version, and makes SQLite read the schema again if it has changed.
    pub fn check_schema(&mut self) -> Result<(), SqlError> {
        let _guard = threads::enter();
        if self.schema_probe.is_none() {
            self.forget_stale_schema();
            self.schema_probe = self.compile(b"SELECT 1 FROM sqlite_master WHERE 0", true)?.id;
        }
        let Some(id) = self.schema_probe else { return Ok(()) };
        self.step(id).and(self.reset(id))
    }

    /// Like [`Self::check_schema`], but a transaction does not keep the version. It compiles a query of a missing
    /// table, for which SQLite compares its schema cookies without running anything.
    ///
    /// # Errors
    /// [`SqlError`] from SQLite, if it may not have compared them.
    pub fn compare_cookies(&mut self) -> Result<(), SqlError> {
        if !self.has_pending_deferral()? {
            return self.compile_missing();
        }
        // Reading the schema is an implicit transaction. Some releases of SQLite leave that to the next compilation.
        let compared = self.compile_missing().and_then(|()| self.compile_missing());
        self.restore_deferral(true).and(compared)
    }

    fn compile_missing(&mut self) -> Result<(), SqlError> {
        match self.prepare(b"SELECT 1 FROM sqlite_missing", false) {
            Err(error) if matches!(error.code, codes::ERROR | codes::SCHEMA) => Ok(()),
            prepared => prepared.map(|prepared| prepared.id.into_iter().for_each(|id| self.finalize(id))),
        }
    }

    /// Like [`Self::release_cache`], but keeps page 1: for an empty cache, SQLite preallocates twenty pages at the next
    /// read. Outside a transaction it pins a version meanwhile, so that the page is in use.
    pub fn shrink_cache(&mut self) {
        let may_read = !self.in_transaction() && self.has_pending_deferral() == Ok(false);
        if may_read
            && let Ok(prepared) = self.prepare(b"PRAGMA user_version", false)
            && let Some(id) = prepared.id
        {
            // After a failure, page 1 is freed too.
            let _row = self.step(id);
            self.release_cache();
            self.finalize(id);
        } else {
            self.release_cache();
        }
    }

    /// The first complaint of `PRAGMA integrity_check`, if it has any.
    pub fn check_integrity(&mut self) -> Result<Option<Vec<u8>>, SqlError> {
        Ok(self.run_all(b"PRAGMA integrity_check(1)")?.into_iter().find(|text| text != b"ok"))
    }

    /// Runs one statement, and keeps it compiled for the next call. Its rows are ignored.
    pub fn run_cached(&mut self, sql: &[u8]) -> Result<(), SqlError> {
        let Some(id) = self.prepare(sql, true)?.id else { return Ok(()) };
        self.run_to_end(id, |_, _| Ok(())).map(drop)
    }

    /// Runs one statement, and returns the number of its rows.
    pub fn for_each_row(
        &mut self,
        sql: &[u8],
        mut row: impl FnMut(&Self, StmtId),
    ) -> Result<usize, SqlError> {
        let Some(id) = self.prepare(sql, false)?.id else { return Ok(0) };
        self.run_to_end(id, |conn, id| {
            row(conn, id);
            Ok(())
        })
    }

    /// Runs all statements of a text. Returns the texts and integers in the first column of their rows, as texts.
    pub(super) fn run_all(&mut self, text: &[u8]) -> Result<Vec<Vec<u8>>, SqlError> {
        let mut texts = Vec::new();
        let mut rest = text;
        while let prepared = self.prepare(rest, false)?
            && let Some(id) = prepared.id
        {
            self.run_to_end(id, |conn, id| {
                match conn.column(id, 0)? {
                    ValueRef::Text(text) => texts.push(text.to_vec()),
                    ValueRef::Integer(number) => texts.push(number.to_string().into_bytes()),
                    _ => {}
                }
                Ok(())
            })?;
            rest = rest.part(prepared.tail..);
        }
        Ok(texts)
    }

    /// Steps a statement until its end or the first error, and releases the statement. Returns the number of rows.
    fn run_to_end(
        &mut self,
        id: StmtId,
        mut row: impl FnMut(&Self, StmtId) -> Result<(), SqlError>,
    ) -> Result<usize, SqlError> {
        let mut rows = 0;
        let mut step = self.step(id);
        while step == Ok(Step::Row) {
            rows += 1;
            step = row(self, id).and_then(|()| self.step(id));
        }
        self.finalize(id);
        step.map(|_| rows)
    }
}
