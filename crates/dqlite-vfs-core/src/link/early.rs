//! Early locks: the write lock is taken before SQLite asks for it, where that saves a round trip or a conflict.
//!
//! | After | The lock is taken | So that |
//! |---|---|---|
//! | autocommit writes in close succession, and none of others | along with the commit | the next one takes one round trip |
//! | a transaction that read, and then could not write | when later ones begin, as long as most of them write | they are not refused |
//!
//! No statement runs twice, and none runs on a guess: a lock that is not used soon is given back, and a transaction
//! that has lost it asks as usual.

use std::time::{Duration, Instant};

use dqlite_wire::Access;

use super::line::{Early, UNUSED_MAX};
use super::{HIDDEN, Link};
use crate::trouble::{Trouble, code};

/// Autocommit writes that have followed another closely before one more is expected.
const STREAK_MIN: u32 = 2;

/// How long after a conflict transactions are expected to write.
const CONFLICT_MEMORY: Duration = Duration::from_secs(1);

/// Wrong guesses in a row that end the expectation after that time, at most. A pause does not end it: else all programs
/// but one would be refused at the start of each burst.
const CREDIT_MAX: u32 = 4;

/// How long such a transaction waits for the lock. Then it reads without.
const RESERVATION_WAIT: Duration = Duration::from_millis(250);

/// The pause between its tries while it may not queue for the lock.
const RESERVATION_PAUSE: Duration = Duration::from_millis(1);

/// What the next transactions of a link are expected to do.
#[derive(Debug, Default)]
pub(super) struct Forecast {
    /// When the last transaction ended, if it was a commit.
    committed: Option<Instant>,
    streak: u32,
    /// When a transaction that read first last met another writer.
    conflict: Option<Instant>,
    /// Grows with each reservation that is used, and shrinks with each that is not.
    credit: u32,
    /// Others wrote just before the open transaction got its reservation.
    is_contended: bool,
}

impl Forecast {
    /// A transaction was asked for at `asked`. `is_unchanged`: nobody else has written since the last one.
    pub(super) fn handle_begin(&mut self, access: Access, asked: Instant, is_unchanged: bool) {
        let follows = self.committed.take().is_some_and(|at| asked.duration_since(at) < UNUSED_MAX);
        self.streak =
            if access == HIDDEN && follows && is_unchanged { self.streak.saturating_add(1) } else { 0 };
        self.is_contended = !is_unchanged;
    }

    pub(super) fn handle_commit(&mut self, now: Instant) {
        self.committed = Some(now);
    }

    pub(super) fn handle_conflict(&mut self, now: Instant) {
        (self.conflict, self.credit) = (Some(now), self.credit.max(1));
    }

    pub(super) fn has_streak(&self) -> bool {
        self.streak >= STREAK_MIN
    }

    pub(super) fn expects_write(&self, now: Instant) -> bool {
        self.credit > 0 || self.has_recent_conflict(now)
    }

    fn has_recent_conflict(&self, now: Instant) -> bool {
        self.conflict.is_some_and(|at| now.duration_since(at) < CONFLICT_MEMORY)
    }

    /// A transaction has got a reservation. It counts as a wrong guess until it is claimed.
    fn handle_reserved(&mut self) {
        self.credit = self.credit.saturating_sub(1);
    }

    fn handle_claimed(&mut self, now: Instant) {
        self.credit = (self.credit + 2).min(CREDIT_MAX);
        if self.is_contended {
            self.conflict = Some(now);
        }
    }

    /// The lock was not free in time: readers must not wait for it again.
    fn handle_not_reserved(&mut self) {
        (self.conflict, self.credit) = (None, 0);
    }
}

impl Link {
    /// Begins a transaction that reads first, and may write later.
    pub fn begin_deferred(&mut self) -> Result<(), Trouble> {
        if self.forecast.expects_write(Instant::now()) && self.line.is_own() && self.line.may_lock_early() {
            match self.reserve() {
                Ok(()) => {
                    self.access = Access::Read;
                    self.forecast.handle_reserved();
                    self.line.keep_early(Early::Reserved { since: Instant::now() });
                    return Ok(());
                }
                // There is no leader.
                Err(trouble) if self.line.address().is_none() && trouble.code != code::BUSY => {
                    return Err(trouble);
                }
                Err(_) => self.forecast.handle_not_reserved(),
            }
        }
        if self.is_fresh() { Ok(()) } else { self.begin(Access::Read, Duration::ZERO) }
    }

    /// Takes the write lock for a transaction that may only read. The leader rolls an idle holder back for those in its
    /// queue, so this queues only where the lock is known to change hands.
    fn reserve(&mut self) -> Result<(), Trouble> {
        let (access, since) = (Access::Write { shows_no_row: false }, Instant::now());
        if self.forecast.has_recent_conflict(since) {
            return self.begin(access, RESERVATION_WAIT);
        }
        let mut first = None;
        loop {
            match self.begin(access, Duration::ZERO) {
                Err(trouble) if trouble.code == code::BUSY && since.elapsed() < RESERVATION_WAIT => {}
                outcome => return outcome,
            }
            self.begin(Access::Read, Duration::ZERO)?;
            let newest = self.version.map(|version| version.id);
            if *first.get_or_insert(newest) != newest {
                self.begin(access, RESERVATION_WAIT.saturating_sub(since.elapsed()))?;
                self.forecast.is_contended = true;
                return Ok(());
            }
            std::thread::sleep(RESERVATION_PAUSE);
        }
    }

    /// Begins with a lock that was taken early, if there is one for this access.
    pub(super) fn begin_early(&mut self, access: Access) -> bool {
        let is_claimed = if access == Access::Upgrade {
            self.line.claim_reserved() && self.version.is_some()
        } else {
            let granted = self.line.claim_next();
            access == HIDDEN && granted.is_some() && granted == self.version.map(|version| version.id)
        };
        if !is_claimed {
            return false;
        }
        if access == HIDDEN {
            self.forecast.handle_begin(access, Instant::now(), true);
            (self.is_pinned, self.validated) = (true, None);
            self.counts.begins += 1;
        } else {
            self.forecast.handle_claimed(Instant::now());
        }
        self.access = access;
        true
    }

    /// The link serves a turn, whose begin ends a lock that was taken early.
    pub(super) fn stop_early_locks(&mut self) {
        self.forecast = Forecast::default();
        self.line.claim_next();
    }

    /// Whether to ask for the next statement's lock along with the commit of the open transaction.
    pub(super) fn expects_next(&mut self) -> bool {
        self.forecast.has_streak() && self.can_release && self.releases() && self.line.may_lock_early()
    }
}

#[cfg(test)]
mod tests {
    use std::time::Instant;

    use super::{Access, CONFLICT_MEMORY, CREDIT_MAX, Forecast, HIDDEN, UNUSED_MAX};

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
        let (mut forecast, mut now) = (Forecast::default(), Instant::now());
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
    fn only_autocommit_writes_that_follow_closely_and_alone_make_a_streak() {
        let now = Instant::now();
        for (access, asked, is_unchanged, streak) in [
            (HIDDEN, now, true, 3),
            (HIDDEN, now + UNUSED_MAX, true, 0),
            (HIDDEN, now, false, 0),
            (Access::Read, now, true, 0),
            (Access::Write { shows_no_row: false }, now, true, 0),
        ] {
            let mut forecast = Forecast { streak: 2, ..Forecast::default() };
            forecast.handle_commit(now);
            forecast.handle_begin(access, asked, is_unchanged);
            assert_eq!(forecast.streak, streak);
            forecast.handle_begin(HIDDEN, now, true);
            assert_eq!(forecast.streak, 0, "the last one did not commit");
        }
    }
}
