//! Detects followers that answer heartbeats but have a full disk, by how often the same append was sent to them.
//!
//! The peer protocol has no message for a full disk. Such a follower drops the entries, so the leader sends the same
//! append again after each heartbeat. A slow link or disk causes no such repetitions, because answers come in order.
//!
//! Even if that prevents commits, the leader stays unless a majority without it may work: see `other_disks`. It can still
//! serve reads, which a successor could not do before committing an entry of its own term.

use std::time::Duration;

use crate::base::limits::SNAPSHOT_RETRY_MAX;
use crate::base::{Index, Time};
use crate::consensus::leader::snapshot_pause;

/// How long a follower may drop entries while it frees disk space. Writes that fail have an unknown outcome.
const DROP_TIME_MAX: Duration = Duration::from_secs(30);

/// The shorter limit that applies before a term's first commit, when reads wait too, and failed requests have not run.
const FIRST_DROP_TIME_MAX: Duration = Duration::from_secs(5);

/// The number of repetitions that indicates a full disk. Fewer can be caused by a broken connection.
const COPIES_MIN: u32 = 5;

// The pause doubles with each failed snapshot, so it also measures how long snapshots have been failing.
const _: () = assert!(DROP_TIME_MAX.as_secs() <= SNAPSHOT_RETRY_MAX.as_secs());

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
    /// Records that an append with entries was sent.
    pub(super) fn handle_sent(&mut self, matched: u64, prev_index: Index, now: Time) {
        if self.count == 0 || matched != self.matched || prev_index < self.prev_index {
            *self = Self { matched, prev_index, count: 1, first: now, last: now };
        } else if prev_index == self.prev_index {
            self.count = self.count.saturating_add(1);
            self.last = now;
        }
    }

    /// Whether a peer that has the entries up to `matched` has dropped all others for too long. `has_committed`: an
    /// entry of the leader's term is committed.
    pub(super) fn are_dropped(&self, matched: u64, snapshot_failures: u32, has_committed: bool) -> bool {
        let time_max = if has_committed { DROP_TIME_MAX } else { FIRST_DROP_TIME_MAX };
        (self.matched == matched && self.count >= COPIES_MIN && self.last.since(self.first) >= time_max)
            || snapshot_pause(snapshot_failures) >= time_max
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Whether a disk counts as full after these appends, which are ten seconds apart. Each is given by the peer's last
    /// entry and the entry before the append.
    fn is_full_after(appends: &[(u64, u64)]) -> bool {
        let mut copies = Copies::default();
        let mut now = Time::default();
        for &(matched, prev_index) in appends {
            now = now.after(Duration::from_secs(10));
            copies.handle_sent(matched, Index(prev_index), now);
        }
        copies.are_dropped(appends.last().unwrap().0, 0, true)
    }

    #[test]
    fn five_copies_of_one_append_show_a_full_disk_and_later_appends_do_not_count() {
        assert!(is_full_after(&[(7, 7); 5]));
        assert!(!is_full_after(&[(7, 7); 4]));
        assert!(!is_full_after(&[(7, 7), (7, 8), (7, 9), (7, 10), (7, 11)]));
        assert!(is_full_after(&[(7, 7), (7, 8)].repeat(5)));
    }

    #[test]
    fn copies_are_counted_anew_when_the_peer_stores_or_the_leader_backs_up() {
        for next in [(8, 9), (7, 8)] {
            assert!(!is_full_after(&[[(7, 9); 4], [next; 4]].concat()), "{next:?}");
            assert!(is_full_after(&[[(7, 9); 5], [next; 5]].concat()), "{next:?}");
        }
    }
}
