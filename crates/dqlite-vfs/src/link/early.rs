//! Early locks: the write lock is taken before SQLite asks for it, where that saves a round trip or a conflict.
//!
//! | After | The lock is taken | So that |
//! |---|---|---|
//! | autocommit writes in close succession, and none of others | along with the commit | the next one takes one round trip |
//! | a transaction that read, and then could not write | when the next transactions begin | they are not refused |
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

/// How long such a transaction waits for the lock. Then it reads without.
const RESERVATION_WAIT: Duration = Duration::from_millis(250);

/// What the next transactions of a link are expected to do.
#[derive(Debug, Default)]
pub(super) struct Forecast {
    /// When the last transaction ended, if it was a commit.
    committed: Option<Instant>,
    streak: u32,
    /// When a transaction that read first last met another writer.
    conflict: Option<Instant>,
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
        self.conflict = Some(now);
    }
}

impl Link {
    /// Begins a transaction that reads first, and may write later.
    pub fn begin_deferred(&mut self) -> Result<(), Trouble> {
        let expects_write = self.forecast.conflict.is_some_and(|at| at.elapsed() < CONFLICT_MEMORY);
        if expects_write && self.line.is_own() && self.line.may_lock_early() {
            match self.begin(Access::Write { shows_no_row: false }, RESERVATION_WAIT) {
                Ok(()) => {
                    self.access = Access::Read;
                    self.line.keep_early(Early::Reserved { since: Instant::now() });
                    return Ok(());
                }
                // There is no leader.
                Err(trouble) if self.line.address().is_none() && trouble.code != code::BUSY => {
                    return Err(trouble);
                }
                Err(_) => self.forecast.conflict = None,
            }
        }
        if self.is_fresh() { Ok(()) } else { self.begin(Access::Read, Duration::ZERO) }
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
        } else if self.forecast.is_contended {
            self.forecast.handle_conflict(Instant::now());
        }
        self.access = access;
        true
    }

    /// Whether to ask for the next statement's lock along with the commit of the open transaction.
    pub(super) fn expects_next(&mut self) -> bool {
        self.forecast.streak >= STREAK_MIN
            && self.can_release
            && self.releases()
            && self.line.may_lock_early()
    }
}

#[cfg(test)]
mod tests {
    use std::time::Instant;

    use super::{Access, Forecast, HIDDEN, UNUSED_MAX};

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
