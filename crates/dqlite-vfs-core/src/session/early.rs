//! Early locks: the write lock is taken before SQLite asks for it, where that saves a round trip or a conflict.
//!
//! | After | The lock is taken | So that |
//! |---|---|---|
//! | single or provisional writes in close succession, and none of others | along with the commit | the next one takes one round trip |
//! | a transaction that read, and then could not write | when later ones begin, as long as most of them write | they are not refused |
//!
//! No statement runs twice or speculatively. A lock that is not used soon is released, and a transaction that
//! has lost its early lock requests it in the usual way.

use std::time::{Duration, Instant};

use dqlite_wire::Access;

use super::connection::Early;
use super::{EXACT, Forecast, LeaderSession};
use crate::base::error::{VfsError, code};

/// How long a deferred transaction waits for an early lock before it reads without one.
const RESERVATION_WAIT: Duration = Duration::from_millis(250);

/// The pause between attempts while the transaction may not queue for the lock.
const RESERVATION_PAUSE: Duration = Duration::from_millis(1);

impl LeaderSession {
    /// Whether a transaction that reads first should begin with the write lock.
    pub fn expects_write(&self) -> bool {
        self.forecast.expects_write(Instant::now())
    }

    /// Whether the session writes alone and in close succession, so that it may have the next lock already.
    pub fn has_streak(&self) -> bool {
        self.forecast.has_streak()
    }

    /// Begins a transaction that reads first, and may write later.
    pub fn begin_deferred(&mut self) -> Result<(), VfsError> {
        if self.expects_write() && self.connection.is_own() && self.connection.may_lock_early() {
            match self.reserve() {
                Ok(()) => {
                    self.access = Access::Read;
                    self.forecast.handle_reserved();
                    self.connection.keep_early(Early::Reserved, Instant::now());
                    return Ok(());
                }
                // There is no leader.
                Err(error) if self.connection.address().is_none() && error.code != code::BUSY => {
                    return Err(error);
                }
                Err(_) => self.forecast.handle_not_reserved(),
            }
        }
        if self.is_fresh() { Ok(()) } else { self.begin(Access::Read, Duration::ZERO) }
    }

    /// Takes the write lock for a transaction that might only read. The leader rolls back an idle holder in
    /// favour of queued waiters, so this queues only if the lock is known to be changing hands.
    fn reserve(&mut self) -> Result<(), VfsError> {
        let access = EXACT;
        let since = Instant::now();
        if self.forecast.has_recent_conflict(since) {
            return self.begin(access, RESERVATION_WAIT);
        }
        let mut first = None;
        loop {
            match self.begin(access, Duration::ZERO) {
                Err(error) if error.code == code::BUSY && since.elapsed() < RESERVATION_WAIT => {}
                outcome => return outcome,
            }
            self.begin(Access::Read, Duration::ZERO)?;
            let newest = self.current.id();
            if *first.get_or_insert(newest) != newest {
                self.begin(access, RESERVATION_WAIT.saturating_sub(since.elapsed()))?;
                self.forecast.handle_contention();
                return Ok(());
            }
            std::thread::sleep(RESERVATION_PAUSE);
        }
    }

    /// Begins with a lock that was taken early, if there is one for this access.
    pub(super) fn begin_early(&mut self, access: Access, may_follow: bool) -> bool {
        let is_claimed = if access == Access::Upgrade {
            self.connection.claim_reserved() && self.current.get().is_some()
        } else {
            let granted = self.connection.claim_next();
            may_follow && granted.is_some() && granted == self.current.id()
        };
        if !is_claimed {
            return false;
        }
        if may_follow {
            self.forecast.handle_begin(true, Instant::now(), true);
            self.leader.is_pinned = true;
            self.leader.has_granted_early = true;
            self.expire();
            self.counts.begins += 1;
        } else {
            self.forecast.handle_claimed(Instant::now());
        }
        self.access = access;
        true
    }

    /// Prepares the session for use by a group. The group's begin request ends any lock that was taken early.
    pub fn stop_early_locks(&mut self) {
        self.forecast = Forecast::default();
        self.connection.claim_next();
    }

    /// Whether to ask for the next statement's lock along with the commit of the open transaction.
    pub(super) fn expects_next(&mut self) -> bool {
        self.forecast.has_streak()
            && self.leader.leadership.is_some()
            && self.releases()
            && self.connection.may_lock_early()
    }
}
