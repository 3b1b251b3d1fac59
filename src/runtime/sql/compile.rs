//! Compilation of a client's statements for the current schema, which other connections may have changed.

use super::SqlConn;
use super::statement::failure_of;
use crate::base::memory;
use crate::base::sql_tokens::{Token, Tokens};
use crate::codec::client::{Failure, failure};
use crate::pages::View;
use crate::sqlite::{Prepared, Reuse, SqlError, StmtId, codes};

impl SqlConn {
    /// Sets the version that the compiler reads the schema from: `usual`, unless this request wrote already.
    pub(super) fn set_prepare_view(&self, usual: View) {
        self.control.set_view(if self.published.is_some() { View::Head } else { usual });
    }

    /// Compiles a statement, or takes it from the cache. Another connection may change the schema meanwhile, so an error
    /// counts only when it comes again after SQLite has checked the schema.
    pub(super) fn compile(&mut self, sql: &[u8], reuse: Reuse) -> Result<Prepared, SqlError> {
        self.follow_schema(|_| may_use_schema(sql))?;
        let prepared = match self.conn.prepare_for(sql, reuse) {
            Err(error) if matches!(error.code, codes::ERROR | codes::SCHEMA) => {
                let _repeated_below = self.conn.compare_cookies();
                self.conn.prepare_for(sql, reuse)
            }
            other => other,
        };
        let prepared = prepared.inspect_err(|_| self.record_not_compiled())?;
        if prepared.id.is_some_and(|id| self.conn.sets_secure_delete(id)) {
            self.control.lift_erasure_limit();
        }
        Ok(prepared)
    }

    /// The client's prepared statement, which runs next. It is compiled again if it is outdated, except for a PRAGMA, which
    /// would take effect twice. An EXPLAIN always is, since its listing points into the schema.
    pub(super) fn kept_statement(&mut self, stmt: u32) -> Result<StmtId, Failure> {
        let id = self.kept.get(&stmt).copied().ok_or(failure::NO_STATEMENT)?;
        self.set_run_view(id);
        self.follow_schema(|this| may_use_schema(this.conn.text(id))).map_err(failure_of)?;
        let is_outdated = self.conn.is_outdated(id).map_err(failure_of)? || self.conn.is_explain(id);
        if !is_outdated || Tokens::new(self.conn.text(id)).accept(&["PRAGMA"]) {
            return Ok(id);
        }
        let sql = memory::concat(&[self.conn.text(id), b"\0"]).ok_or(failure::NO_MEMORY)?;
        let new =
            self.compile(&sql, Reuse::Likely).map_err(failure_of)?.id.ok_or(failure::EMPTY_STATEMENT)?;
        self.kept.insert(stmt, new);
        self.conn.discard(id);
        Ok(new)
    }

    /// Invalidates all statements and SQLite's schema, if the database has another schema and the next
    /// statement `needs` it.
    fn follow_schema(&mut self, needs: impl FnOnce(&Self) -> bool) -> Result<(), SqlError> {
        if self.schema_changes.take_check(|| self.conn.in_transaction()) {
            self.control.forget_schema();
        }
        self.leave_old_schema()?;
        if self.control.has_same_schema() || !needs(self) {
            return Ok(());
        }
        self.conn.invalidate_statements();
        match self.control.track_schema(|| self.conn.compare_cookies()) {
            // Ignore a malformed schema, so that a statement that repairs it can compile. Other statements
            // get this error again.
            Err(error) if error.primary() == codes::CORRUPT => Ok(()),
            outcome => outcome,
        }
    }

    /// Makes SQLite forget a schema whose cookie may have been reused for another schema. A pinned version
    /// keeps its own.
    pub(super) fn leave_old_schema(&mut self) -> Result<(), SqlError> {
        let epoch = self.control.database().schema_epoch();
        if (epoch == self.schema_epoch && !self.schema_changes.needs_reload())
            || self.control.pinned_seq().is_some()
        {
            return Ok(());
        }
        self.conn.invalidate_statements();
        let mut compared = Ok(());
        if self.control.spoil_schema(|| compared = self.conn.compare_cookies()) {
            self.schema_epoch = epoch;
            self.schema_changes.handle_reloaded();
            return Ok(());
        }
        compared
    }
}

/// Whether the first statement may name a table or a view. Checking the schema is a read, whose reply waits for the
/// cluster. A ROLLBACK or `SELECT 1` must not.
fn may_use_schema(sql: &[u8]) -> bool {
    let mut tokens = Tokens::new(sql).take_while(|token| *token != Token::Symbol(b';'));
    match tokens.next() {
        Some(verb) if verb.is(&["SELECT", "VALUES"]) => tokens.any(|token| token.is(&["FROM", "IN"])),
        Some(verb) if verb.is(&["PRAGMA"]) => tokens.all(|token| token != Token::Symbol(b'=')),
        Some(verb) => !verb.is(&["BEGIN", "COMMIT", "END", "ROLLBACK", "SAVEPOINT", "RELEASE"]),
        None => false,
    }
}
