//! What a client's state means to an administrator.

use super::{Client, Queued, SqlState};
use crate::base::Time;
use crate::codec::client::activity::{ActiveConnection, State};
use crate::engine::activity::{ConnectionTrace, SlowLog};
use crate::engine::jobs::Stage;

impl Client {
    pub fn trace(&self) -> &ConnectionTrace {
        &self.trace
    }

    /// Since when the request waits for the write lock, if it does.
    pub fn waits_since(&self) -> Option<Time> {
        if let SqlState::AwaitsLock { since, .. } = self.sql { Some(since) } else { None }
    }

    pub fn handle_refused_writer(&mut self, since: Time) {
        self.trace.handle_refused_writer(since);
    }

    pub fn check_slow(&mut self, holds_lock: bool, log: &mut SlowLog, now: Time) {
        self.trace.check(self.state(holds_lock) == Some(State::Running), holds_lock, log, now);
    }

    /// The client's state and times, if it has a request or a transaction.
    pub fn activity(&self, holds_lock: bool, waiter: Option<Time>, now: Time) -> Option<ActiveConnection> {
        let mut entry = self.trace.times(self.state(holds_lock)?, holds_lock, waiter, now);
        if matches!(entry.state, State::Queued | State::Watching) {
            entry.age_ns = self.silent_since.map_or(0, |since| now.0.saturating_sub(since.0));
        }
        Some(entry)
    }

    fn state(&self, holds_lock: bool) -> Option<State> {
        match (&self.queued, &self.sql) {
            (Some(Queued::Sql(_)), _) => Some(State::Queued),
            (Some(Queued::Wait), _) => Some(State::Watching),
            (_, SqlState::Running | SqlState::CleaningUp | SqlState::Cancelled { .. }) => {
                Some(State::Running)
            }
            (_, SqlState::AwaitsLock { .. }) => Some(State::Waiting),
            (_, SqlState::HoldsReply(_)) => Some(State::Committing),
            (_, SqlState::SendsRows) => Some(State::Sending),
            (_, SqlState::Idle | SqlState::None | SqlState::Opening | SqlState::Closing) => {
                (holds_lock || self.transaction.stage != Stage::None).then_some(State::Idle)
            }
        }
    }
}
