//! Decides when a session takes the write lock early.

use std::time::{Duration, Instant};

use super::connection::UNUSED_MAX;

/// How many writes must closely follow their predecessor before another is expected.
const STREAK_MIN: u32 = 2;

/// How long after a conflict transactions are expected to write.
const CONFLICT_MEMORY: Duration = Duration::from_secs(1);

/// After [`CONFLICT_MEMORY`], at most this many wrong guesses in a row stop us expecting writes. Idle time
/// alone does not, or all programs but one would be refused at the start of each burst.
const CREDIT_MAX: u32 = 4;

/// What the next transactions of a session are expected to do.
#[derive(Debug, Default)]
pub struct Forecast {
    /// When the last transaction ended, if it was a commit.
    committed: Option<Instant>,
    streak: u32,
    /// When a deferred transaction last conflicted with another writer.
    conflict: Option<Instant>,
    /// Grows with each reservation that is used, and shrinks with each that is not.
    credit: u32,
    /// Others wrote just before the open transaction got its reservation.
    is_contended: bool,
}

impl Forecast {
    /// Records a transaction requested at `asked`. `is_unchanged` means that nobody else has written since the last one.
    pub fn handle_begin(&mut self, may_follow: bool, asked: Instant, is_unchanged: bool) {
        let follows = self.committed.take().is_some_and(|at| asked.duration_since(at) < UNUSED_MAX);
        self.streak = if may_follow && follows && is_unchanged { self.streak.saturating_add(1) } else { 0 };
        self.is_contended = !is_unchanged;
    }

    pub fn handle_commit(&mut self, now: Instant) {
        self.committed = Some(now);
    }

    pub fn handle_conflict(&mut self, now: Instant) {
        self.conflict = Some(now);
        self.credit = self.credit.max(1);
    }

    pub fn has_streak(&self) -> bool {
        self.streak >= STREAK_MIN
    }

    pub fn expects_write(&self, now: Instant) -> bool {
        self.credit > 0 || self.has_recent_conflict(now)
    }

    pub fn has_recent_conflict(&self, now: Instant) -> bool {
        self.conflict.is_some_and(|at| now.duration_since(at) < CONFLICT_MEMORY)
    }

    pub fn handle_contention(&mut self) {
        self.is_contended = true;
    }

    /// A transaction has received a reservation. It counts as a wrong guess until it is claimed.
    pub fn handle_reserved(&mut self) {
        self.credit = self.credit.saturating_sub(1);
    }

    pub fn handle_claimed(&mut self, now: Instant) {
        self.credit = (self.credit + 2).min(CREDIT_MAX);
        if self.is_contended {
            self.conflict = Some(now);
        }
    }

    /// The lock was not free in time: readers must not wait for it again.
    pub fn handle_not_reserved(&mut self) {
        self.conflict = None;
        self.credit = 0;
    }
}

#[cfg(test)]
mod tests {
    use std::time::Instant;

    use super::{CONFLICT_MEMORY, CREDIT_MAX, Forecast, UNUSED_MAX};

    /// Runs transactions that write or not, each after a long pause. Returns which ones began with the lock.
    fn after_pauses(forecast: &mut Forecast, now: &mut Instant, writes: &[bool]) -> Vec<bool> {
        let run = |writes: &bool| {
            *now += 100 * CONFLICT_MEMORY;
            let is_reserved = forecast.expects_write(*now);
            if is_reserved {
                forecast.handle_reserved();
            }
            if is_reserved && *writes {
                forecast.handle_claimed(*now);
            }
            is_reserved
        };
        writes.iter().map(run).collect()
    }

    #[test]
    fn after_a_conflict_writes_are_expected_over_pauses_until_transactions_only_read() {
        let mut forecast = Forecast::default();
        let mut now = Instant::now();
        assert_eq!(after_pauses(&mut forecast, &mut now, &[true; 3]), [false; 3], "no conflict so far");
        forecast.handle_conflict(now);
        assert_eq!(after_pauses(&mut forecast, &mut now, &[true, true, false].repeat(9)), [true; 27]);
        let wrong = after_pauses(&mut forecast, &mut now, &[false; 20]).into_iter().filter(|it| *it);
        assert_eq!(wrong.count(), CREDIT_MAX as usize - 1);
        forecast.handle_conflict(now);
        assert_eq!(after_pauses(&mut forecast, &mut now, &[false; 2]), [true, false]);
        forecast.handle_conflict(now);
        forecast.handle_not_reserved();
        assert!(!forecast.expects_write(now));
    }

    #[test]
    fn only_writes_that_follow_closely_and_alone_make_a_streak() {
        let now = Instant::now();
        for (may_follow, asked, is_unchanged, streak) in [
            (true, now, true, 3),
            (true, now + UNUSED_MAX, true, 0),
            (true, now, false, 0),
            (false, now, true, 0),
        ] {
            let mut forecast = Forecast { streak: 2, ..Forecast::default() };
            forecast.handle_commit(now);
            forecast.handle_begin(may_follow, asked, is_unchanged);
            assert_eq!(forecast.streak, streak);
            forecast.handle_begin(true, now, true);
            assert_eq!(forecast.streak, 0, "the last one did not commit");
        }
    }
}
