//! Reservation of the write lock for a transaction that is expected to write, but has not asked to.
//!
//! The expectation may be wrong, so others wait for a reservation only briefly. Time in which its reply waits for the
//! cluster does not count: that is not the client's doing, and may be long on a slow network.

use std::time::Duration;

use crate::base::Time;
use crate::base::limits::{RESERVATION_IDLE_MAX, RESERVATION_MAX};

/// The clock of a reservation. It begins stopped.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Reservation {
    /// The time that counted before `since`.
    spent: Duration,
    /// Since when the clock runs.
    since: Option<Time>,
    /// Since when no statement runs.
    idle_since: Option<Time>,
}

impl Reservation {
    pub(super) fn stop(&mut self, now: Time) {
        (self.spent, self.since) = (self.spent(now), None);
    }

    pub(super) fn run(&mut self, now: Time) {
        if self.since.is_none() {
            (self.since, self.idle_since) = (Some(now), self.idle_since.and(Some(now)));
        }
    }

    /// `None`: a statement runs.
    pub(super) fn set_idle(&mut self, since: Option<Time>) {
        self.idle_since = since;
    }

    pub(super) fn spent(&self, now: Time) -> Duration {
        self.spent + self.since.map_or(Duration::ZERO, |since| now.since(since))
    }

    /// When the reservation ends if others wait.
    pub(super) fn end(&self) -> Option<Time> {
        let end = self.since?.after(RESERVATION_MAX.saturating_sub(self.spent));
        Some(self.idle_since.map_or(end, |idle| end.min(idle.after(RESERVATION_IDLE_MAX))))
    }
}
