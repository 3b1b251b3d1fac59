//! Log retention: how many entries stay before a snapshot.
//!
//! A peer that lags can take the snapshot instead, so the log retained for peers is about the size of the
//! snapshot. A feed or an archiver needs every entry. For these more is retained, but only in disk space that
//! nothing else needs. Sizes come from the log's index, so they also count for entries from before a restart.

use std::collections::VecDeque;
use std::time::Duration;

use super::policy::SnapshotPolicy;
use crate::base::{Index, Time};

/// The number of entries retained by default, the same as in the C library.
const TRAILING: u64 = 8192;

/// Up to this many bytes of those entries are retained for peers, however small the snapshot is.
const PEER_BYTES_MIN: u64 = 16 << 20;

/// Limits for the entries that are retained for peers before a page table. Those are taken often, so the log
/// behind the newest one is too short for a peer that restarts. The limits bound startup, which reads the
/// header of each entry.
const TABLE_TRAILING_MAX: u64 = 65_536;
const TABLE_TRAILING_BYTES_MAX: u64 = 1 << 30;

/// Limit for entries that are retained because of their size or age. The log's index has eight bytes for
/// each.
const ENTRIES_MAX: u64 = 1 << 20;

/// The age of entries is known to this fraction of [`KeepLog::time`].
const PERIODS: u32 = 64;

/// How much log is retained for FOLLOW clients.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct KeepLog {
    /// Limit for the bytes of the default number of entries.
    pub bytes: u64,
    /// Younger entries stay too.
    pub time: Duration,
}

/// A snapshot that begins.
#[derive(Clone, Copy, Debug)]
pub(super) struct Compaction {
    pub index: Index,
    pub data_bytes: u64,
    pub is_table: bool,
    /// The disk space that the log may take for FOLLOW clients.
    pub spare_bytes: u64,
}

/// Decides how many entries are retained before a snapshot.
#[derive(Debug)]
pub(super) struct Retention {
    policy: SnapshotPolicy,
    keep: KeepLog,
    /// The end and the last entry of each period in which entries were applied. Those from before the start count
    /// towards the first period.
    periods: VecDeque<(Time, Index)>,
    /// The last entry that is known to be older than [`KeepLog::time`].
    expired: Index,
}

impl Retention {
    pub fn new(policy: SnapshotPolicy, keep: KeepLog) -> Self {
        Self { policy, keep, periods: VecDeque::new(), expired: Index(0) }
    }

    pub fn handle_applied(&mut self, index: Index, now: Time) {
        if self.keep.time.is_zero() {
            return;
        }
        match self.periods.back_mut() {
            Some((end, last)) if now <= *end => *last = index,
            _ => self.periods.push_back((now.after(self.keep.time / PERIODS), index)),
        }
        while let Some(&(end, last)) = self.periods.front()
            && end.after(self.keep.time) < now
        {
            self.expired = last;
            self.periods.pop_front();
        }
    }

    /// The number of entries that are retained. `size` returns the bytes of each entry that the log has.
    pub fn trailing(&self, at: Compaction, size: impl Fn(Index) -> Option<u64>) -> u64 {
        let fitting = |entries: u64, mut left: u64| {
            let indexes = (0..entries.min(ENTRIES_MAX).min(at.index.0)).map(|back| Index(at.index.0 - back));
            let fits = |bytes: &u64| left.checked_sub(*bytes).map(|rest| left = rest).is_some();
            indexes.map_while(&size).take_while(fits).count() as u64
        };
        let by_number = match self.policy {
            SnapshotPolicy::Default => {
                let for_peers = if at.is_table {
                    fitting(TABLE_TRAILING_MAX, at.data_bytes.clamp(PEER_BYTES_MIN, TABLE_TRAILING_BYTES_MAX))
                } else {
                    fitting(TRAILING, at.data_bytes.max(PEER_BYTES_MIN))
                };
                for_peers.max(fitting(TRAILING, self.keep.bytes.min(at.spare_bytes)))
            }
            SnapshotPolicy::Exact { trailing, dynamic: false, .. }
            | SnapshotPolicy::AtLeast { trailing, dynamic: false, .. } => trailing.into(),
            SnapshotPolicy::Exact { threshold, trailing, dynamic: true }
            | SnapshotPolicy::AtLeast { threshold, trailing, dynamic: true } => {
                fitting(trailing.into(), at.data_bytes).max(threshold.min(trailing).into())
            }
        };
        let young = if self.keep.time.is_zero() { 0 } else { at.index.0.saturating_sub(self.expired.0) };
        by_number.max(fitting(young, at.spare_bytes))
    }
}

#[cfg(test)]
mod tests {
    use super::{Compaction, Duration, ENTRIES_MAX, Index, KeepLog, Retention, SnapshotPolicy, Time};

    const AT: Compaction =
        Compaction { index: Index(50_000), data_bytes: 0, is_table: false, spare_bytes: u64::MAX };

    fn retention(policy: SnapshotPolicy, seconds: u64) -> Retention {
        Retention::new(policy, KeepLog { bytes: 256 << 20, time: Duration::from_secs(seconds) })
    }

    #[test]
    fn by_default_8192_entries_stay_within_their_bytes_and_the_spare_disk_space() {
        let default = retention(SnapshotPolicy::Default, 0);
        assert_eq!([4, 32, 1024].map(|kib| default.trailing(AT, |_| Some(kib << 10))), [8192, 8192, 256]);
        let with_spare =
            |mib: u64| default.trailing(Compaction { spare_bytes: mib << 20, ..AT }, |_| Some(1 << 20));
        assert_eq!([100, 0].map(with_spare), [100, 16]);
    }

    #[test]
    fn peers_get_as_much_log_as_data_and_a_gigabyte_before_a_page_table() {
        let default = retention(SnapshotPolicy::Default, 0);
        let large = Compaction { data_bytes: 500 << 20, ..AT };
        assert_eq!([32, 1024].map(|kib| default.trailing(large, |_| Some(kib << 10))), [8192, 500]);
        let table = Compaction { data_bytes: 10 << 30, is_table: true, ..AT };
        assert_eq!(default.trailing(table, |_| Some(32 << 10)), 32_768);
    }

    #[test]
    fn the_numbers_of_a_program_replace_the_default() {
        for (dynamic, expected) in [(false, [100, 100, 100]), (true, [4, 9, 100])] {
            for is_exact in [false, true] {
                let given = SnapshotPolicy::Exact { threshold: 4, trailing: 100, dynamic }.relaxed(is_exact);
                let trailing =
                    |data_bytes| retention(given, 0).trailing(Compaction { data_bytes, ..AT }, |_| Some(10));
                assert_eq!([5, 95, 1 << 30].map(trailing), expected);
            }
        }
    }

    #[test]
    fn young_entries_stay_too_and_those_from_before_the_start_count_as_young() {
        let mut kept = retention(SnapshotPolicy::Exact { threshold: 4, trailing: 4, dynamic: false }, 640);
        assert_eq!(kept.trailing(Compaction { index: Index(1 << 30), ..AT }, |_| Some(1)), ENTRIES_MAX);
        for second in 40_000..=AT.index.0 {
            kept.handle_applied(Index(second), Time(0).after(Duration::from_secs(second)));
            assert!(kept.periods.len() <= 66);
        }
        assert!((640..=652).contains(&kept.trailing(AT, |_| Some(1 << 20))));
        assert_eq!(kept.trailing(Compaction { spare_bytes: 9 << 20, ..AT }, |_| Some(1 << 20)), 9);
    }
}
