//! Reservations of the write lock for transactions that are expected to write, but have not asked to.
//!
//! The expectation may be wrong, so others wait for a reservation only briefly. Time in which the holder's
//! reply waits for the cluster does not count: that is not the client's doing, and may be long on a slow
//! network.

use std::collections::VecDeque;
use std::time::Duration;

use super::ConnectionId;
use crate::base::Time;
use crate::base::limits::{RESERVATION_IDLE_MAX, RESERVATION_MAX, RESERVATION_WAIT_MAX};

/// The clock of a reservation. It begins stopped.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Reservation {
    /// The time that counted before `since`.
    spent: Duration,
    /// When the clock was last started; `None` while it is stopped.
    since: Option<Time>,
    /// When the holder became idle; `None` while a statement runs.
    idle_since: Option<Time>,
}

impl Reservation {
    pub(super) fn stop(&mut self, now: Time) {
        self.spent += self.since.take().map_or(Duration::ZERO, |since| now.since(since));
    }

    pub(super) fn run(&mut self, now: Time) {
        if self.since.is_none() {
            self.since = Some(now);
            self.idle_since = self.idle_since.and(Some(now));
        }
    }

    /// Sets when the holder became idle. `None` means that a statement is running.
    pub(super) fn set_idle(&mut self, since: Option<Time>) {
        self.idle_since = since;
    }

    /// When the reservation ends if others wait.
    pub(super) fn end(&self) -> Option<Time> {
        let end = self.since?.after(RESERVATION_MAX.saturating_sub(self.spent));
        Some(self.idle_since.map_or(end, |idle| end.min(idle.after(RESERVATION_IDLE_MAX))))
    }
}

/// Transactions that wait for a reservation.
///
/// Each reservation takes a round of replication, while writers share one. So all writers that wait go before the
/// next reservation, but not those that come later.
#[derive(Debug, Default)]
pub(super) struct ReservationQueue {
    /// The waiting connections with their arrival times, oldest first.
    waiting: VecDeque<(ConnectionId, Time)>,
    /// How many more writers are served before the next reservation; `None` until they are counted.
    writers_first: Option<usize>,
}

impl ReservationQueue {
    pub(super) fn push(&mut self, conn: ConnectionId, now: Time) {
        self.waiting.push_back((conn, now));
    }

    pub(super) fn remove(&mut self, conn: ConnectionId) {
        self.waiting.retain(|(waiter, _)| *waiter != conn);
    }

    pub(super) fn len(&self) -> usize {
        self.waiting.len()
    }

    /// Called when the write lock is free, with the number of waiting `writers`. Returns the connection that
    /// gets a reservation, or `None` if a writer goes first.
    pub(super) fn take_turn(&mut self, writers: usize) -> Option<ConnectionId> {
        let first = self.writers_first.take().unwrap_or(writers).min(writers);
        if first > 0 && !self.waiting.is_empty() {
            self.writers_first = Some(first - 1);
            return None;
        }
        self.waiting.pop_front().map(|(conn, _)| conn)
    }

    /// When the first waiter stops waiting for a reservation. `holder_idle` is the time when the lock holder
    /// became idle. The holder may belong to the same program, and be waiting for the waiter's read.
    pub(super) fn poll_timeout(&self, busy_timeout: Duration, holder_idle: Option<Time>) -> Option<Time> {
        let &(_, arrived) = self.waiting.front()?;
        let idle = holder_idle.map(|since| since.max(arrived).after(RESERVATION_IDLE_MAX));
        Time::earliest([Some(arrived.after(busy_timeout.min(RESERVATION_WAIT_MAX))), idle])
    }

    pub(super) fn pop(&mut self) -> Option<ConnectionId> {
        self.waiting.pop_front().map(|(conn, _)| conn)
    }
}
