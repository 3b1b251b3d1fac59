//! The client's transaction: whether one is open, and what follows when it ends without the client.
//!
//! The node rolls back transactions that stand in the way of others. SQLite does so itself when a statement
//! that writes is interrupted, or finds no memory or no room. Statements that the client sends after that were
//! meant for the transaction, and run alone they would be committed alone. So they are refused until the client
//! begins or ends a transaction.
//!
//! If the request that failed had begun the transaction itself, nothing is refused: for its client none has begun,
//! so it sends no ROLLBACK, and a pool may use the connection again.

use super::SqlConn;
use crate::codec::client::Failure;
use crate::engine::jobs::{LostTransaction, Stage};
use crate::session::Sql;
use crate::sqlite::{Boundary, SqlError, StmtId, codes};

impl SqlConn {
    /// How far the transaction has come, between two statements.
    pub(super) fn stage(&self) -> Stage {
        match () {
            () if !self.conn.in_transaction() => Stage::None,
            () if self.control.holds_lock() => Stage::Writing,
            () if self.control.pinned_seq().is_some() => Stage::Reading,
            () => Stage::Begun,
        }
    }

    /// A statement has begun or ended a transaction, or failed and ended it.
    pub(super) fn note_boundary(&mut self, id: StmtId) {
        let boundary = self.conn.boundary(id);
        if self.conn.in_transaction() {
            self.opener = boundary.cloned();
            self.began = true;
        } else if self.bounds(boundary) {
            self.opener = None;
        }
    }

    /// Whether the statement begins a transaction, or ends the client's. Savepoints within that do neither.
    fn bounds(&self, found: Option<&Boundary>) -> bool {
        found.is_some_and(|found| found.savepoint.is_none() || self.opener.as_ref() == Some(found))
    }

    /// Whether the first statement of a request begins a transaction, or ends the client's.
    fn bounds_transaction(&mut self, sql: &Sql) -> bool {
        let (id, kept) = match sql {
            Sql::Exec { stmt, .. } | Sql::Query { stmt, .. } => (self.kept.get(stmt).copied(), true),
            Sql::ExecSql { sql, .. } | Sql::QuerySql { sql, .. } => {
                (self.compile(sql, true).ok().and_then(|prepared| prepared.id), false)
            }
            Sql::Prepare { .. } | Sql::Finalize { .. } => (None, true),
            Sql::Pages(request) => return !request.continues_transaction(),
        };
        let Some(id) = id else { return false };
        let bounds = self.bounds(self.conn.boundary(id));
        if !kept {
            self.conn.finalize(id);
        }
        bounds
    }

    /// The failure for a request that comes after a lost transaction. `None`: it may run.
    pub(super) fn refusal(&mut self, sql: &Sql) -> Option<Failure> {
        if matches!(sql, Sql::Prepare { .. } | Sql::Finalize { .. }) {
            return None;
        }
        let lost = self.lost.take()?;
        if !self.bounds_transaction(sql) {
            let failure = lost.failure.clone();
            self.lost = Some(LostTransaction { reported: true, ..lost });
            return Some(failure);
        }
        self.opener = None;
        let told = lost.reported || matches!(sql, Sql::Pages(_));
        (!told).then_some(lost.failure)
    }

    /// Rolls back the client's transaction, if there is one: in SQLite, or `in_pages` of a client that runs
    /// SQLite itself.
    pub(super) fn roll_back(&mut self, lost: LostTransaction, in_pages: bool) {
        let opener = self.opener.take().filter(|_| !self.began);
        self.end_transaction();
        if opener.is_some() || in_pages {
            self.opener = opener;
            self.lose_transaction(lost);
        }
    }

    /// Rolls back a transaction that this error has left in another state than its client expects.
    pub(super) fn abandon(&mut self, error: SqlError) -> SqlError {
        self.end_transaction();
        error
    }

    fn end_transaction(&mut self) {
        self.refresh.forget_reads();
        if self.conn.in_transaction() {
            let _kept_as_failed_rollback = self.conn.run_cached(b"ROLLBACK");
        }
    }

    /// The error of a rollback that has left its transaction open, perhaps with the write lock. The connection must be
    /// closed then.
    #[must_use]
    pub fn failed_rollback(&self) -> Option<&SqlError> {
        self.conn.failed_rollback()
    }

    /// A request has failed: says so in its text if that has ended the client's transaction.
    pub(super) fn note_lost_transaction(&mut self, failure: &mut Failure) {
        if self.opener.is_none() || self.lost.is_some() || self.conn.in_transaction() {
            return;
        }
        // Only ON CONFLICT ROLLBACK and RAISE(ROLLBACK) do that, so the client has asked for it.
        let asked_for = failure.code & 0xff == u64::from(codes::CONSTRAINT.unsigned_abs());
        if self.began || asked_for {
            self.opener = None;
            return;
        }
        *failure = self.lose_transaction(LostTransaction { failure: failure.clone(), reported: true });
    }

    fn lose_transaction(&mut self, mut lost: LostTransaction) -> Failure {
        lost.failure.text.to_mut().extend_from_slice(b"; the transaction was rolled back");
        self.lost.insert(lost).failure.clone()
    }
}
