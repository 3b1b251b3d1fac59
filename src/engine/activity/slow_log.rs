//! The log of slow statements and long lock holders: its threshold, its timer and its rate limit.

use std::fmt;
use std::time::Duration;

use super::StatementText;
use crate::base::Time;

/// Limit for the lines of each kind within one interval.
pub(super) const LINES_MAX: u32 = 10;
const INTERVAL: Duration = Duration::from_secs(60);

/// The least time between two checks, each of which visits all connections.
const CHECK_INTERVAL_MIN: Duration = Duration::from_millis(100);

/// Logs slow statements and long lock holders. By default it logs nothing.
#[derive(Debug, Default)]
pub struct SlowLog {
    threshold: Option<Duration>,
    check_at: Option<Time>,
    statements: RateLimit,
    /// Lock holders have a separate rate limit, so that the statements they block cannot crowd them out of
    /// the log.
    holders: RateLimit,
}

#[derive(Debug, Default)]
struct RateLimit {
    until: Time,
    lines: u32,
    omitted: u64,
}

impl RateLimit {
    /// Counts one log line, and returns its suffix: the number of omitted lines, and the statement. Returns
    /// `None` if the rate limit is exceeded.
    fn admit(&mut self, text: Option<&StatementText>, now: Time) -> Option<String> {
        if now >= self.until {
            self.until = now.after(INTERVAL);
            self.lines = 0;
        }
        if self.lines >= LINES_MAX {
            self.omitted += 1;
            return None;
        }
        self.lines += 1;
        let text = text.map(|text| format!(", {text}")).unwrap_or_default();
        Some(match std::mem::take(&mut self.omitted) {
            0 => text,
            omitted => format!(" ({omitted} earlier lines omitted){text}"),
        })
    }
}

impl SlowLog {
    pub(super) fn new(threshold: Option<Duration>) -> Self {
        Self { threshold, ..Self::default() }
    }

    /// When the connections are to be checked.
    pub fn poll_timeout(&self) -> Option<Time> {
        self.check_at
    }

    /// Returns whether the scheduled check is due, and if so clears the timer.
    pub fn poll_check(&mut self, now: Time) -> bool {
        self.check_at.take_if(|at| *at <= now).is_some()
    }

    pub(super) fn is_slow(&self, time: Duration) -> bool {
        self.threshold.is_some_and(|threshold| time >= threshold)
    }

    /// Schedules a check because a statement starts or resumes. An already scheduled check is early enough
    /// for it.
    pub(super) fn handle_start(&mut self, now: Time) {
        if self.check_at.is_none() {
            self.check_later(Duration::ZERO, now);
        }
    }

    /// Schedules a check for the time when a statement or lock hold of this age becomes slow.
    pub(super) fn check_later(&mut self, age: Duration, now: Time) {
        let due = self.threshold.map(|it| now.after(it.saturating_sub(age).max(CHECK_INTERVAL_MIN)));
        self.check_at = Time::earliest([self.check_at, due]);
    }

    pub(super) fn log_statement(
        &mut self,
        id: u64,
        what: fmt::Arguments<'_>,
        text: Option<&StatementText>,
        now: Time,
    ) {
        if let Some(rest) = self.statements.admit(text, now) {
            log::warn!("slow statement: connection {id} {what}{rest}");
        }
    }

    pub(super) fn log_holder(
        &mut self,
        id: u64,
        what: fmt::Arguments<'_>,
        text: Option<&StatementText>,
        now: Time,
    ) {
        if let Some(rest) = self.holders.admit(text, now) {
            log::warn!("long transaction: connection {id} {what}{rest}");
        }
    }
}
