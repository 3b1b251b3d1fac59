//! A statement that has a thread, and what its processor time says about it.

use std::time::Duration;

use crate::base::Time;
use crate::runtime::sql::lane::{Class, Lane};

/// A statement counts as blocked if it has used no processor time for the time of its class, within these bounds, and sleeps.
const SILENCE_MIN: Duration = super::CHECK_INTERVAL;
const SILENCE_MAX: Duration = Duration::from_millis(128);

/// Less processor time between two checks counts as none. A function of the host may wait briefly for each row.
const WORK_MIN: Duration = Duration::from_micros(250);

/// Where the system does not tell whether a thread sleeps, this long a silence is taken for that.
const SILENCE_UNPROVEN: Duration = Duration::from_millis(500);

/// A statement that is blocked for this long may never end.
const HUNG: Duration = Duration::from_secs(1);

/// So may an overdue statement that has used this much processor time. Elapsed time would say that of any statement on a busy machine.
const SUSPECT: Duration = Duration::from_millis(256);

/// Each overdue statement gives new ones on its side half of their lane's time more, up to this total. Otherwise a crowd that takes a
/// hundred times the expected time would have a hundred threads for each place.
const EXTENDED_TIME_MAX: Duration = Duration::from_secs(1);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Activity {
    /// It needs a processor, and has not used up its time. Only such a statement takes a place.
    Working,
    /// It waits for the disk, or in a function of the host.
    Blocked,
    /// It has used up its time, or has been blocked for [`HUNG`]. Nothing waits for it.
    Overdue,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Running {
    lane: Lane,
    shape: u64,
    /// The processor time for which it keeps its place.
    time: Duration,
    used: Duration,
    sampled_at: Time,
    /// It may have used no processor time since then.
    silent_since: Time,
    /// It has used none at all since then.
    still_since: Time,
    /// What the last sample showed, or else what is presumed.
    seen: Activity,
    is_sampled: bool,
    waits_for_disk: bool,
}

impl Running {
    /// Its side has this many `overdue` statements.
    pub(super) fn new(lane: Lane, shape: u64, overdue: usize, presumed: Activity, now: Time) -> Self {
        let usual = lane.class().time();
        let extended = usual + (usual / 2).saturating_mul(u32::try_from(overdue).unwrap_or(u32::MAX));
        Self {
            lane,
            shape,
            time: extended.min(EXTENDED_TIME_MAX).max(usual),
            used: Duration::ZERO,
            sampled_at: now,
            silent_since: now,
            still_since: now,
            seen: presumed,
            is_sampled: false,
            waits_for_disk: false,
        }
    }

    pub(super) fn lane(&self) -> Lane {
        self.lane
    }

    pub(super) fn shape(&self) -> u64 {
        self.shape
    }

    pub(super) fn activity(&self) -> Activity {
        if self.waits_for_disk && self.seen == Activity::Working { Activity::Blocked } else { self.seen }
    }

    /// Whether it is blocked, however long for.
    pub(super) fn is_waiting(&self) -> bool {
        self.activity() != Activity::Working && self.used <= self.time
    }

    pub(super) fn may_be_endless(&self) -> bool {
        self.seen == Activity::Overdue && (self.is_waiting() || self.used >= SUSPECT)
    }

    pub(super) fn was_seen_blocked(&self) -> bool {
        self.is_sampled && self.seen == Activity::Blocked
    }

    /// The class of its lane, or a longer one if it has used more.
    pub(super) fn class(&self) -> Class {
        self.lane.class().max(Class::of(self.used))
    }

    pub(super) fn set_waits_for_disk(&mut self, waits: bool) {
        self.waits_for_disk = waits;
    }

    pub(super) fn work_since_sample(&self, used: Duration) -> Duration {
        used.saturating_sub(self.used)
    }

    /// Whether it has not run at all for so long that no queue for a mutex explains it.
    pub(super) fn stands_still(&self, used: Duration, now: Time) -> bool {
        used == self.used && now.since(self.still_since) >= HUNG
    }

    /// It has `used` this much processor time so far, and its lane was last busy at `busy_at`. `is_asleep` is costly, so it is called
    /// only to confirm a silence.
    pub(super) fn handle_sample(
        &mut self,
        used: Duration,
        is_asleep: impl FnOnce() -> Option<bool>,
        busy_at: Time,
        now: Time,
    ) {
        let has_worked = self.work_since_sample(used) >= WORK_MIN;
        if has_worked {
            self.silent_since = self.sampled_at.after(used - self.used);
        }
        if used != self.used {
            self.still_since = now;
        }
        let was_blocked = self.is_sampled && self.seen != Activity::Working && !has_worked;
        self.used = used;
        self.sampled_at = now;
        self.is_sampled = true;
        self.seen = if used > self.time {
            Activity::Overdue
        } else if !was_blocked && !self.is_blocked(is_asleep, busy_at, now) {
            Activity::Working
        } else if now.since(self.silent_since) >= HUNG {
            Activity::Overdue
        } else {
            Activity::Blocked
        };
    }

    /// Silence alone proves nothing: among many threads, one waits long for a processor. In a busy lane, neither does sleep:
    /// statements queue for SQLite's mutexes, and more of them would only lengthen that queue.
    fn is_blocked(&mut self, is_asleep: impl FnOnce() -> Option<bool>, busy_at: Time, now: Time) -> bool {
        let silence = now.since(self.silent_since);
        let shown =
            if self.waits_for_disk || silence >= HUNG { silence } else { silence.min(now.since(busy_at)) };
        if shown < self.lane.class().time().clamp(SILENCE_MIN, SILENCE_MAX) {
            return false;
        }
        let is_asleep = if self.waits_for_disk { Some(true) } else { is_asleep() };
        if is_asleep == Some(false) {
            self.silent_since = now;
        }
        is_asleep.unwrap_or(silence >= SILENCE_UNPROVEN)
    }
}
