//! Invalidation of compiled statements, after changes that the connection makes itself.
//!
//! `sqlite3_step` does not recompile all that is stale. It checks only the schemas whose tables a statement opens, and
//! misses the end of `defer_foreign_keys`. So any change of a schema or a setting invalidates all statements, and so
//! does the end of its transaction, which may undo it. The connection's owner reports the changes of other connections.

use super::codes::SqlError;
use super::effects::StatementEffects;
use super::repeatable::HostFunctions;
use super::{Conn, StmtId, threads};

/// What is known of a connection's schemas and settings without asking SQLite.
#[derive(Debug, Default)]
pub(super) struct Invalidation {
    /// A change was made that a rollback or a commit may undo.
    may_revert: bool,
    /// `defer_foreign_keys` was set since it was last found to be off.
    may_defer: bool,
    /// The cached value of `query_only`; `None` if it was not read since a setting last changed.
    is_query_only: Option<bool>,
    /// Listed on first use.
    pub(super) host_functions: Option<HostFunctions>,
}

impl Conn {
    /// Empties the cache, and marks the statements in use as outdated.
    pub fn invalidate_statements(&mut self) {
        let _guard = threads::enter();
        self.freeing(|conn| conn.statements.outdate());
        self.invalidation.host_functions.take_if(|listed| !listed.is_lasting());
    }

    /// Whether the statement's text might compile differently now.
    pub fn is_outdated(&mut self, id: StmtId) -> Result<bool, SqlError> {
        self.outdate_after_transaction()?;
        Ok(self.statements.is_outdated(id))
    }

    /// Whether running the statement may change a schema.
    pub fn changes_schema(&self, id: StmtId) -> bool {
        self.effects(id).is_some_and(|effects| effects.changes_schema)
    }

    /// Call this before each reuse. It sees the end of every transaction, since it takes a statement to begin the next.
    pub(super) fn outdate_after_transaction(&mut self) -> Result<(), SqlError> {
        if self.invalidation.may_revert && !self.in_transaction() {
            self.invalidate_statements();
            self.invalidation.may_revert = self.defers_foreign_keys()?;
        }
        Ok(())
    }

    /// Records that SQLite has compiled a text with these effects, or failed to.
    pub(super) fn note_compiled(&mut self, effects: &StatementEffects) {
        self.invalidation.may_defer |= effects.sets_deferral;
        // Within a transaction, SQLite ignores this PRAGMA.
        if effects.sets_foreign_keys && !self.in_transaction() {
            self.refuses_cascading_drops = false;
        }
        if effects.changes_setting {
            self.invalidation.is_query_only = None;
            self.note_change();
        }
    }

    /// Records that a statement has made its first step. `nested` is what SQLite compiled meanwhile: the statement
    /// again, or SQL of functions and virtual tables.
    pub(super) fn note_started(&mut self, id: StmtId, nested: &StatementEffects) {
        self.note_compiled(nested);
        let changes = |effects: &StatementEffects| {
            effects.changes_schema || (effects.rolls_back_to_savepoint && self.invalidation.may_revert)
        };
        if changes(nested) || self.effects(id).is_some_and(changes) {
            self.note_change();
        }
    }

    fn note_change(&mut self) {
        self.invalidate_statements();
        self.invalidation.may_revert = true;
    }

    /// Whether `query_only` is on: SQLite then refuses writes before it asks for a lock.
    pub fn is_query_only(&mut self) -> Result<bool, SqlError> {
        if self.invalidation.is_query_only.is_none() {
            self.invalidation.is_query_only = Some(self.run_all(b"PRAGMA query_only")? == [b"1"]);
        }
        Ok(self.invalidation.is_query_only == Some(true))
    }

    /// Whether `defer_foreign_keys` is on. SQLite switches it off at the end of each transaction, even of an implicit one.
    pub fn defers_foreign_keys(&mut self) -> Result<bool, SqlError> {
        self.invalidation.may_defer =
            self.invalidation.may_defer && self.run_all(b"PRAGMA defer_foreign_keys")? == [b"1"];
        Ok(self.invalidation.may_defer)
    }

    /// Whether `defer_foreign_keys` is on for a transaction that has yet to begin.
    pub fn has_pending_deferral(&mut self) -> Result<bool, SqlError> {
        Ok(self.invalidation.may_defer && !self.in_transaction() && self.defers_foreign_keys()?)
    }

    /// Turns `defer_foreign_keys` back on if it `was_on`, after the end of an internal transaction has reset it.
    pub fn restore_deferral(&mut self, was_on: bool) -> Result<(), SqlError> {
        if was_on { self.run_all(b"PRAGMA defer_foreign_keys=ON").map(drop) } else { Ok(()) }
    }
}
