//! An administrator's CANCEL: stops the client's request, then rolls back its transaction before its next request.
//!
//! A request that SQLite has finished keeps its reply, so a commit is never reported as a failure. The administrator is
//! answered last, with what has happened.

use super::{ActiveClient, Client, Queued, SqlState};
use crate::codec::client::activity::CancelOutcome;
use crate::codec::client::{Failure, failure};
use crate::engine::ConnectionId;
use crate::engine::class::StatementClass;
use crate::engine::jobs::{LostTransaction, Outcome, SqlRequest, Stage};
use crate::node::effect::Effect;
use crate::session::Reply;

/// The failure for a cancelled request. Drivers retry after "locked" and "not leader", but not after the code
/// of an interrupt.
fn cancelled() -> Failure {
    Failure::new(failure::INTERRUPTED.code, "interrupted: cancelled by an administrator")
}

/// A cancellation in progress.
pub(super) struct Cancellation {
    requester: ConnectionId,
    phase: Phase,
    outcome: CancelOutcome,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Phase {
    Stopping,
    RollingBack,
    Done,
}

impl Client {
    /// A cancellation that has ended, with the connection that waits for it.
    pub fn take_cancelled(&mut self) -> Option<(ConnectionId, CancelOutcome)> {
        let closed = matches!(self.sql, SqlState::None);
        let ended = self.statements.cancellation.take_if(|it| closed || it.phase == Phase::Done)?;
        Some((ended.requester, CancelOutcome { closed, ..ended.outcome }))
    }
}

impl ActiveClient<'_, '_> {
    /// Begins a cancellation. Returns `false` if one is in progress.
    pub fn cancel(&mut self, requester: ConnectionId) -> bool {
        if self.client.statements.cancellation.is_some() {
            return false;
        }
        self.client.statements.cancellation =
            Some(Cancellation { requester, phase: Phase::Stopping, outcome: CancelOutcome::default() });
        self.advance_cancel();
        true
    }

    /// Takes the next step of a cancellation, if the client's state allows one.
    pub(super) fn advance_cancel(&mut self) {
        let statements = &mut self.client.statements;
        let Some(mut it) = statements.cancellation.take_if(|it| it.phase == Phase::Stopping) else { return };
        it.outcome.reached_commit |= statements.changed_from.is_some();
        // Do not interrupt COMMIT or ROLLBACK: after their failure a pool would reuse a connection that
        // refuses statements.
        let ends_by_itself = statements.running.is_some_and(StatementClass::only_bounds);
        match self.client.sql {
            SqlState::Running if !ends_by_itself => {
                self.node.outbox.push(Effect::InterruptSql { conn: self.conn })
            }
            SqlState::AwaitsLock { .. } | SqlState::SendsRows => {
                if self.client.waits_since().is_some() {
                    self.leave_queue();
                }
                it.phase = Phase::RollingBack;
                it.outcome.stopped = true;
                self.client.statements.cancellation = Some(it);
                return self.fail_and_roll_back(cancelled());
            }
            SqlState::Idle => it.phase = self.cancel_idle(&mut it.outcome),
            // These states are transient, and the cancellation continues afterwards.
            _ => {}
        }
        self.client.statements.cancellation = Some(it);
    }

    fn cancel_idle(&mut self, outcome: &mut CancelOutcome) -> Phase {
        let failed = outcome.stopped;
        if matches!(self.client.queued, Some(Queued::Sql(_) | Queued::Wait)) {
            self.end_request(Reply::Failure(cancelled()));
            outcome.stopped = true;
        }
        let holds_lock = self.client.database.is_some_and(|db| self.node.holds_lock(self.conn, db));
        if !outcome.stopped && !holds_lock && self.client.transaction.stage == Stage::None {
            return Phase::Done;
        }
        let lost = LostTransaction { failure: cancelled(), reported: outcome.stopped };
        self.clean_up(SqlRequest::Rollback { lost, failed, cancels: true });
        Phase::RollingBack
    }

    /// SQLite is done with a request, perhaps because of a cancellation.
    pub(super) fn follow_cancel(&mut self, ran: &mut Outcome) {
        let Some(it) = &mut self.client.statements.cancellation else { return };
        it.outcome.reached_commit |= ran.changed_from.is_some();
        if it.phase == Phase::RollingBack {
            it.phase = Phase::Done;
            it.outcome.rolled_back = ran.lost_transaction;
        } else if let Some(Reply::Failure(failure)) = &mut ran.reply
            && failure.code == failure::INTERRUPTED.code
        {
            *failure = cancelled();
            it.outcome.stopped = true;
        }
    }
}
