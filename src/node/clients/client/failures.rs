//! Requests and transactions that end early: interrupts, rollbacks by the node, and the failures that clients get then.

use super::{ActiveClient, Queued, SqlState};
use crate::base::VersionSeq;
use crate::codec::client::{Failure, failure};
use crate::engine::jobs::{LostTransaction, SqlRequest};
use crate::node::effect::Effect;
use crate::session::Reply;

impl ActiveClient<'_, '_> {
    pub fn apply_early_interrupt(&mut self, number: u64) {
        self.client.session.apply_early_interrupt(number);
        self.needs_poll = true;
    }

    pub fn interrupt(&mut self) {
        if matches!(self.client.queued, Some(Queued::Sql(_) | Queued::Wait)) {
            // No statement runs in SQLite.
            return self.fail(failure::INTERRUPTED);
        }
        match self.client.sql {
            SqlState::Running | SqlState::Cancelled { .. } => {
                self.node.outbox.push(Effect::InterruptSql { conn: self.conn });
            }
            SqlState::AwaitsLock { .. } => {
                self.leave_queue();
                self.fail_waiting(failure::INTERRUPTED);
            }
            // There is nothing left to interrupt, or the reply is about to be sent.
            SqlState::None
            | SqlState::Opening
            | SqlState::Idle
            | SqlState::CleaningUp
            | SqlState::HoldsReply { .. }
            | SqlState::SendsRows
            | SqlState::Closing => {}
        }
    }

    /// Fails the current request, if it waits for the write lock.
    pub fn fail_waiting(&mut self, failure: Failure) {
        self.trace_wait();
        match std::mem::replace(&mut self.client.sql, SqlState::Idle) {
            SqlState::AwaitsLock { request: Some(request), since } => {
                self.client.program.handle_refusal(&request, since, self.node.now);
                self.fail(failure);
            }
            // The SQLite connection still has the paused request, with all its parameters.
            SqlState::AwaitsLock { request: None, .. } => {
                self.end_request(Reply::Failure(failure));
                self.clean_up(SqlRequest::Abandon);
            }
            other => self.client.sql = other,
        }
    }

    /// Closes the database after a lost leadership or a leader's snapshot, and fails the current request.
    pub fn lose_database(&mut self) {
        self.client.session.handle_database_closed();
        let failure = match self.client.sql {
            _ if self.client.has_queued() => Some(failure::NOT_LEADER),
            SqlState::AwaitsLock { request: Some(_), .. } => Some(failure::NOT_LEADER),
            // Earlier statements of the same text may have written already.
            SqlState::AwaitsLock { request: None, .. }
            | SqlState::HoldsReply { .. }
            | SqlState::SendsRows => Some(self.lost_request(self.client.statements.changed_from)),
            // There is no request, or its failure comes when it has ended.
            SqlState::None
            | SqlState::Opening
            | SqlState::Idle
            | SqlState::Running
            | SqlState::CleaningUp
            | SqlState::Cancelled { .. }
            | SqlState::Closing => None,
        };
        self.close_sql();
        if let Some(failure) = failure {
            self.fail(failure);
        }
    }

    /// The failure for a request that a lost leadership stopped. It is "not leader" only where no part of the
    /// request is in the log: then the client can safely send the request to the next leader. `changed_from` is the
    /// request's first version that changes a page.
    pub(super) fn lost_request(&self, changed_from: Option<VersionSeq>) -> Failure {
        let state = self.client.database.and_then(|db| self.node.databases.get(db));
        let logged = |seq| state.is_none_or(|state| state.database.may_be_logged(seq));
        if changed_from.is_some_and(logged) { failure::LEADERSHIP_LOST } else { failure::NOT_LEADER }
    }

    /// The version that the reply waited for is lost: the disk is full. A transaction or query that saw the
    /// version must not continue.
    pub fn fail_held(&mut self) {
        if self.client.holds_reply() {
            self.fail_and_roll_back(self.node.full());
        }
    }

    /// Fails a held reply whose version cannot be committed until the followers have disk space.
    pub fn fail_uncommitted(&mut self) {
        if self.client.statements.changed_from.is_none() {
            self.fail_held();
        } else if self.client.holds_reply() {
            // Clients know this code as an unknown outcome, and expect their database to be closed with it.
            self.client.session.handle_database_closed();
            self.close_sql();
            let text = "the write may be committed later: too many voters do not store new entries";
            self.fail(Failure::new(failure::LEADERSHIP_LOST.code, text));
        }
    }

    /// Uncommitted versions were discarded on a full disk. An idle transaction that has read one is rolled back now:
    /// the rest of a text such as "ROLLBACK; INSERT ..." must not run. Others fail with their next reply.
    pub fn roll_back_provisional(&mut self) {
        let shown = self.client.database.zip(self.client.transaction.provisional);
        if self.client.is_idle() && shown.is_some_and(|(db, seq)| self.node.was_discarded(db, seq)) {
            self.client.transaction.provisional = None;
            self.roll_back(self.node.full());
        }
    }

    /// Rolls back a transaction that has idled with the write lock while others wait.
    pub fn roll_back_idle(&mut self) {
        let text = "database is locked: this connection's transaction idled while others waited to write";
        let failure = Failure::new(failure::LOCKED.code, text);
        match self.client.sql {
            SqlState::Idle if !self.client.has_queued() => self.roll_back(failure),
            // The client does not read the rows that it requested.
            SqlState::SendsRows => self.fail_and_roll_back(failure),
            // The transaction waits for this node, not for its client: the queue checks it again later.
            _ => return self.on_database(|state, conn, now| state.queue.handle_done(conn, true, now)),
        }
        self.counters.rolled_back += 1;
        log::warn!("a transaction idled while others waited to write: rolled back");
    }

    /// Stops a reader that keeps too many replaced pages. Returns whether this call has begun to stop it.
    pub fn stop_reader(&mut self) -> bool {
        match self.client.sql {
            _ if self.client.transaction.is_stopping => return false,
            SqlState::Running | SqlState::Cancelled { replies: true } => {
                self.node.outbox.push(Effect::InterruptSql { conn: self.conn });
            }
            // The client does not read the rows that it requested.
            SqlState::SendsRows => self.stop_rows(),
            SqlState::AwaitsLock { .. } => {
                self.leave_queue();
                self.stop_rows();
            }
            SqlState::Idle if !self.client.has_queued() => {
                let text =
                    "interrupted: this connection's transaction kept too many replaced pages for too long";
                self.roll_back(Failure::new(failure::INTERRUPTED.code, text));
            }
            // These states are transient, so the next check tries again.
            _ => return false,
        }
        self.client.transaction.is_stopping = true;
        true
    }

    /// Fails the statement of a reader that is being stopped, and ends its transaction.
    pub(super) fn stop_rows(&mut self) {
        let text = "interrupted: this statement kept too many replaced pages for too long";
        self.fail_and_roll_back(Failure::new(failure::INTERRUPTED.code, text));
    }

    /// Fails the current request, and rolls back the connection before the next request begins.
    pub(super) fn fail_and_roll_back(&mut self, failure: Failure) {
        let failed = !matches!(self.client.sql, SqlState::AwaitsLock { request: Some(_), .. });
        self.end_request(Reply::Failure(failure.clone()));
        let lost = LostTransaction { failure, reported: true };
        let cancels = self.client.statements.cancellation.is_some();
        self.clean_up(SqlRequest::Rollback { lost, failed, cancels });
    }

    /// Rolls back the transaction, if there is one, while no request runs.
    fn roll_back(&mut self, failure: Failure) {
        self.clean_up(SqlRequest::Rollback {
            lost: LostTransaction { failure, reported: false },
            failed: false,
            cancels: false,
        });
    }

    /// Runs an internal request, which has no reply, on the connection.
    pub fn clean_up(&mut self, request: SqlRequest) {
        self.trace_wait();
        self.client.sql = SqlState::CleaningUp;
        self.client.statements.running = None;
        self.node.outbox.push(Effect::RunSql { conn: self.conn, request });
    }
}
