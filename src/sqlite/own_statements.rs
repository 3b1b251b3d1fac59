//! The library's own statements, which run from their text to their end in one call.

use libsqlite3_sys as ffi;

use super::codes::SqlError;
use super::{Conn, Step, StmtId, ValueRef, threads};

impl Conn {
    /// Pins a version, and makes SQLite read the schema again if it has changed.
    ///
    /// # Errors
    /// [`SqlError`] from SQLite.
    pub fn check_schema(&mut self) -> Result<(), SqlError> {
        let _guard = threads::enter();
        if self.schema_probe.is_none() {
            self.statements.outdate();
            self.schema_probe = self.prepare(b"SELECT 1 FROM sqlite_master WHERE 0", false)?.id;
        }
        let Some(id) = self.schema_probe else { return Ok(()) };
        let outcome = self.step(id).and(self.reset(id));
        if self.statements.get(id).is_some_and(|it| it.status(ffi::SQLITE_STMTSTATUS_REPREPARE, true) != 0) {
            self.statements.outdate();
        }
        outcome
    }

    /// Whether `defer_foreign_keys` is on. SQLite switches it off at the end of each transaction, even of an implicit one.
    ///
    /// # Errors
    /// [`SqlError`] from SQLite.
    pub fn defers_foreign_keys(&mut self) -> Result<bool, SqlError> {
        Ok(self.may_defer && self.run_all(b"PRAGMA defer_foreign_keys")? == [b"1"])
    }

    /// Runs one statement, and keeps it compiled for the next call. Its rows are ignored.
    ///
    /// # Errors
    /// [`SqlError`] from SQLite.
    pub fn run_cached(&mut self, sql: &[u8]) -> Result<(), SqlError> {
        let Some(id) = self.prepare(sql, true)?.id else { return Ok(()) };
        self.run_to_end(id, |_, _| Ok(())).map(drop)
    }

    /// Runs one statement, and returns the number of its rows.
    ///
    /// # Errors
    /// [`SqlError`] from SQLite.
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
        let (mut texts, mut rest) = (Vec::new(), text);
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
            rest = rest.get(prepared.tail..).unwrap_or_default();
        }
        Ok(texts)
    }

    /// Steps a statement until its end or the first error, and releases the statement. Returns the number of rows.
    fn run_to_end(
        &mut self,
        id: StmtId,
        mut row: impl FnMut(&Self, StmtId) -> Result<(), SqlError>,
    ) -> Result<usize, SqlError> {
        let (mut rows, mut step) = (0, self.step(id));
        while step == Ok(Step::Row) {
            (rows, step) = (rows + 1, row(self, id).and_then(|()| self.step(id)));
        }
        self.finalize(id);
        step.map(|_| rows)
    }
}
