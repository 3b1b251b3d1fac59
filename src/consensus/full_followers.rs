//! Full followers: a leader whose followers answer heartbeats, but lack the disk space for a majority to store entries.
//!
//! The peer protocol has no message for a full disk. Such a follower drops the entries, so the leader sends the same
//! append again after each heartbeat. A slow link or disk causes no such repetitions, because answers come in order.
//!
//! The leader stays: it can serve reads, which a successor could not before an entry of its term is committed.

use std::time::Duration;

use super::snapshot_pause;
use crate::base::limits::SNAPSHOT_RETRY_MAX;
use crate::base::{Index, Time};

/// How long a follower may drop entries while it frees disk space. Writes that fail have an unknown outcome.
const DROP_TIME_MAX: Duration = Duration::from_secs(30);

/// The same before the first commit of a term: reads wait too, and the requests that fail have not run.
const FIRST_DROP_TIME_MAX: Duration = Duration::from_secs(5);

/// A broken connection explains fewer copies of one append.
const COPIES_MIN: u32 = 5;

// The pause doubles with each failed snapshot, so it tells for how long snapshots have failed.
const _: () = assert!(DROP_TIME_MAX.as_secs() <= SNAPSHOT_RETRY_MAX.as_secs());

/// The copies of one append that were sent to a peer.
#[derive(Debug, Default)]
pub(super) struct Copies {
    /// The last entry that the peer was known to have, and the entry before the append.
    matched: u64,
    prev_index: Index,
    count: u32,
    first: Time,
    last: Time,
}

impl Copies {
    /// An append with entries leaves.
    pub(super) fn handle_sent(&mut self, matched: u64, prev_index: Index, now: Time) {
        if self.count == 0 || matched != self.matched || prev_index < self.prev_index {
            *self = Self { matched, prev_index, count: 1, first: now, last: now };
        } else if prev_index == self.prev_index {
            self.count = self.count.saturating_add(1);
            self.last = now;
        }
    }
}

/// Whether a peer that has the entries up to `matched` has stored nothing for too long. `has_committed`: an entry of
/// the leader's term is committed.
pub(super) fn stores_nothing(
    copies: &Copies,
    matched: u64,
    snapshot_failures: u32,
    has_committed: bool,
) -> bool {
    let time_max = if has_committed { DROP_TIME_MAX } else { FIRST_DROP_TIME_MAX };
    (copies.matched == matched && copies.count >= COPIES_MIN && copies.last.since(copies.first) >= time_max)
        || snapshot_pause(snapshot_failures) >= time_max
}
