//! Snapshot policy: when a snapshot is due.
//!
//! By default that depends on bytes, so that an unchanged database is not written repeatedly. Numbers
//! that the program set through the C API take precedence. They are followed exactly, as in C, while
//! snapshots are small. Programs choose a small threshold to bound C's memory; with large databases it would only
//! wear out the disk.

use crate::base::{Index, Term, Time};
use crate::consensus::snapshot_pause;
use crate::engine::DataSize;
use crate::node::disk_space::table_bytes;
use crate::pages::MemoryBudget;

/// Minimum of log bytes between two default snapshots.
const BYTES_MIN: u64 = 16 << 20;

/// Up to this size a snapshot is due at the program's threshold. A larger one waits for the log to grow.
const SMALL_SNAPSHOT_BYTES: u64 = 16 << 20;

/// Settings of `dqlite_node_set_snapshot_params` and `_v2`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SnapshotPolicy {
    /// Neither function was called: snapshots depend on bytes.
    Default,
    /// One of the functions was called: snapshots depend on exact numbers of entries.
    Exact {
        /// Applied entries between two snapshots.
        threshold: u32,
        /// Entries kept before a snapshot; an upper limit with the dynamic strategy.
        trailing: u32,
        /// Keep only entries that together are as large as the snapshot, at least `threshold`.
        dynamic: bool,
    },
    /// The same numbers, but a large snapshot also waits for the log to grow.
    AtLeast { threshold: u32, trailing: u32, dynamic: bool },
}

impl SnapshotPolicy {
    /// The policy with its threshold as a minimum, unless `is_exact`.
    #[must_use]
    pub fn relaxed(self, is_exact: bool) -> Self {
        match self {
            Self::Exact { threshold, trailing, dynamic } if !is_exact => {
                Self::AtLeast { threshold, trailing, dynamic }
            }
            Self::Default | Self::Exact { .. } | Self::AtLeast { .. } => self,
        }
    }
}

/// Follows the growth of the log and decides when a snapshot is due.
#[derive(Debug)]
pub struct SnapshotSchedule {
    policy: SnapshotPolicy,
    budget: Option<MemoryBudget>,
    last: Index,
    term_min: Term,
    bytes_since: u64,
    /// The size of the last snapshot that was started; 0 before the first.
    last_bytes: u64,
    newest: Index,
    running: bool,
    /// The last entry that the newest snapshot covers.
    covered: Index,
    /// Failures in a row, and the earliest time for the next snapshot that a peer needs.
    failures: u32,
    backoff_until: Time,
}

impl SnapshotSchedule {
    /// The state after a snapshot at `last` (0: none) of `term`.
    pub fn new(policy: SnapshotPolicy, last: Index, term: Term) -> Self {
        Self {
            policy,
            budget: None,
            last,
            term_min: term,
            bytes_since: 0,
            last_bytes: 0,
            newest: last,
            running: false,
            covered: last,
            failures: 0,
            backoff_until: Time::default(),
        }
    }

    /// The node has this memory budget.
    pub fn set_budget(&mut self, budget: MemoryBudget) {
        self.budget = Some(budget);
    }

    /// Whether a snapshot of `database_bytes` of data is a page table, assuming that disk space is not short.
    pub fn has_table(&self, database_bytes: u64) -> bool {
        self.budget.is_some_and(|budget| budget.wants_table(database_bytes))
    }

    /// The size of a snapshot's file before compression, assuming that disk space is not short.
    pub fn snapshot_bytes(&self, data: DataSize) -> u64 {
        if self.has_table(data.bytes) { table_bytes(data) } else { data.bytes }
    }

    /// An entry with a payload of `bytes` was applied.
    pub fn handle_applied(&mut self, index: Index, bytes: usize) {
        let bytes = bytes as u64;
        self.newest = index;
        self.bytes_since = self.bytes_since.saturating_add(bytes);
    }

    /// Whether a snapshot at the applied entry `index` of `term` should start now. One of a lower term than
    /// an earlier snapshot would count as older than that one, so it waits for the next term.
    pub fn is_due(&self, index: Index, term: Term, data: DataSize) -> bool {
        let entries = index.0.saturating_sub(self.last.0);
        if self.running || term < self.term_min || entries == 0 {
            return false;
        }
        let bytes = self.snapshot_bytes(data);
        // The log of a database that only grows never reaches the size of the next snapshot.
        let has_log_grown = self.bytes_since >= self.last_bytes.clamp(bytes / 2, bytes);
        match self.policy {
            SnapshotPolicy::Exact { threshold, .. } => entries >= u64::from(threshold),
            SnapshotPolicy::AtLeast { threshold, .. } => {
                entries >= u64::from(threshold) && (bytes <= SMALL_SNAPSHOT_BYTES || has_log_grown)
            }
            SnapshotPolicy::Default => {
                let bytes_min = self.budget.map_or(BYTES_MIN, |budget| BYTES_MIN.min(budget.bytes as u64));
                self.bytes_since >= bytes_min && has_log_grown
            }
        }
    }

    /// Whether a snapshot that is due may wait until this node has caught up. A node that joins would otherwise write one
    /// each time its data has doubled. The limit on the log is for a node that never catches up.
    pub fn may_wait(&self, data: DataSize) -> bool {
        let bytes = self.snapshot_bytes(data);
        let is_exact = matches!(self.policy, SnapshotPolicy::Exact { .. });
        !is_exact && bytes > SMALL_SNAPSHOT_BYTES && self.bytes_since / 2 < bytes
    }

    /// Whether a snapshot at `index` of `term` should start now because a peer needs it, although none is
    /// due. This ignores the backoff after a failure. `again`: the newest one cannot be read, so another one
    /// of the same entry helps.
    pub fn is_useful(&self, index: Index, term: Term, again: bool) -> bool {
        let better = index > self.covered || (again && index == self.covered && index > Index(0));
        better && !self.running && term >= self.term_min
    }

    /// Like [`Self::is_useful`], but false during the backoff after a failure.
    pub fn is_wanted(&self, index: Index, term: Term, again: bool, now: Time) -> bool {
        self.is_useful(index, term, again) && !self.is_backing_off(now)
    }

    /// Whether the backoff after a failed snapshot is still in effect.
    pub fn is_backing_off(&self, now: Time) -> bool {
        self.failures > 0 && now < self.backoff_until
    }

    /// A snapshot has started.
    pub fn handle_started(&mut self, data: DataSize) {
        self.last_bytes = self.snapshot_bytes(data);
        self.running = true;
        // Entries applied during the snapshot count for the next one. After a failure, that one is due after
        // the same amount of log again: a full disk must not get constant retries.
        self.bytes_since = 0;
    }

    /// The snapshot at `index` is durable, or failed.
    pub fn handle_ended(&mut self, done: Option<(Index, Term)>, now: Time) {
        self.running = false;
        match done {
            Some((index, term)) => {
                self.last = index;
                self.covered = index;
                self.term_min = term;
                self.failures = 0;
            }
            None => {
                self.last = self.newest;
                self.failures = self.failures.saturating_add(1);
                self.backoff_until = now.after(snapshot_pause(self.failures));
            }
        }
    }

    /// The last entry that the newest snapshot covers.
    pub fn covered(&self) -> Index {
        self.covered
    }

    /// The snapshot that was being written covers less than a leader's, which was installed meanwhile.
    pub fn handle_overtaken(&mut self) {
        self.running = false;
    }

    /// A leader's snapshot at `index` has replaced log and databases. Earlier failures concerned the old
    /// state, and are forgotten.
    pub fn handle_restored(&mut self, index: Index, term: Term) {
        self.failures = 0;
        self.backoff_until = Time::default();
        self.last = index;
        self.newest = index;
        self.covered = index;
        self.term_min = term;
        self.bytes_since = 0;
    }
}

#[cfg(test)]
mod tests {
    use super::{SnapshotPolicy, SnapshotSchedule};
    use crate::base::{Index, Term, Time};
    use crate::consensus::snapshot_pause;
    use crate::engine::DataSize;

    fn size(bytes: u64) -> DataSize {
        DataSize { bytes, databases: 0 }
    }

    #[test]
    fn given_numbers_rule_exactly() {
        let given = SnapshotPolicy::Exact { threshold: 8, trailing: 16, dynamic: false };
        let mut schedule = SnapshotSchedule::new(given, Index(10), Term(1));
        assert!(!schedule.is_due(Index(17), Term(1), size(0)));
        assert!(schedule.is_due(Index(18), Term(1), size(u64::MAX)));
        schedule.handle_started(size(0));
        assert!(!schedule.is_due(Index(18), Term(1), size(0)));
        schedule.handle_ended(Some((Index(18), Term(1))), Time(0));
        assert!(!schedule.is_due(Index(25), Term(1), size(0)));
    }

    #[test]
    fn a_threshold_is_exact_for_small_snapshots_and_large_ones_wait_for_half_their_size_in_log() {
        let given = SnapshotPolicy::Exact { threshold: 8, trailing: 16, dynamic: false };
        assert_eq!(given.relaxed(true), given);
        let mut schedule = SnapshotSchedule::new(given.relaxed(false), Index(0), Term(1));
        (1..=8).for_each(|index| schedule.handle_applied(Index(index), 4096));
        let is_due =
            |it: &SnapshotSchedule, index, mib: u64| it.is_due(Index(index), Term(1), size(mib << 20));
        assert_eq!(
            [(7, 16), (8, 16), (8, 17)].map(|(at, mib)| is_due(&schedule, at, mib)),
            [false, true, false]
        );
        schedule.handle_applied(Index(9), 40 << 20);
        assert_eq!(
            [(7, 80), (9, 80), (9, 81)].map(|(at, mib)| is_due(&schedule, at, mib)),
            [false, true, false]
        );
        schedule.set_budget(crate::pages::MemoryBudget::DEFAULT);
        assert!(is_due(&schedule, 9, 1000), "a page table is small");
    }

    #[test]
    fn a_large_snapshot_waits_for_the_size_of_the_last_one_also_while_the_data_grows() {
        let mib_of_log_until_due = |data_mib: fn(u64) -> u64| {
            let policy = SnapshotPolicy::AtLeast { threshold: 8, trailing: 16, dynamic: false };
            let mut schedule = SnapshotSchedule::new(policy, Index(0), Term(1));
            schedule.handle_started(size(80 << 20));
            schedule.handle_ended(Some((Index(0), Term(1))), Time(0));
            (1..1000).find(|&entry| {
                schedule.handle_applied(Index(entry), 1 << 20);
                schedule.is_due(Index(entry), Term(1), size(data_mib(entry) << 20))
            })
        };
        assert_eq!(mib_of_log_until_due(|_| 80), Some(80));
        assert_eq!(mib_of_log_until_due(|entry| 80 + entry), Some(80));
        assert_eq!(mib_of_log_until_due(|_| 20), Some(20));
    }

    #[test]
    fn by_default_a_few_large_entries_cause_snapshots_whether_they_rewrite_or_add_data() {
        let snapshots = |entries: u64, data_mib: fn(u64) -> u64| {
            let mut schedule = SnapshotSchedule::new(SnapshotPolicy::Default, Index(0), Term(1));
            let takes_one = |&entry: &u64| {
                let data = size(data_mib(entry) << 20);
                schedule.handle_applied(Index(entry), 2 << 20);
                let is_due = schedule.is_due(Index(entry), Term(1), data);
                if is_due {
                    schedule.handle_started(data);
                    schedule.handle_ended(Some((Index(entry), Term(1))), Time(0));
                }
                is_due
            };
            (1..=entries).filter(takes_one).collect::<Vec<_>>()
        };
        assert_eq!(snapshots(30, |_| 2), [8, 16, 24]);
        assert_eq!(snapshots(130, |_| 100), [25, 75, 125]);
        assert_eq!(snapshots(300, |entry| 2 * entry), [8, 16, 32, 64, 128, 256]);
    }

    #[test]
    fn only_a_large_snapshot_waits_for_a_catch_up_and_only_until_the_log_has_twice_its_size() {
        let may_wait = |policy, data_mib: u64, log_mib: usize| {
            let mut schedule = SnapshotSchedule::new(policy, Index(0), Term(1));
            schedule.handle_applied(Index(1), log_mib << 20);
            schedule.may_wait(size(data_mib << 20))
        };
        let exact = SnapshotPolicy::Exact { threshold: 8, trailing: 16, dynamic: false };
        for policy in [SnapshotPolicy::Default, exact.relaxed(false)] {
            let sizes = [(16, 16), (40, 79), (40, 80)];
            assert_eq!(sizes.map(|(data, log)| may_wait(policy, data, log)), [false, true, false]);
        }
        assert!(!may_wait(exact, 40, 40));
    }

    #[test]
    fn by_default_the_log_must_be_large_in_itself_and_beside_the_data() {
        let mut schedule = SnapshotSchedule::new(SnapshotPolicy::Default, Index(0), Term(0));
        (1..=2000).for_each(|index| schedule.handle_applied(Index(index), 4096));
        assert!(!schedule.is_due(Index(2000), Term(1), size(0)), "8 MB of log are too little");
        (2001..=5000).for_each(|index| schedule.handle_applied(Index(index), 4096));
        assert!(schedule.is_due(Index(5000), Term(1), size(1 << 20)));
        assert!(!schedule.is_due(Index(5000), Term(1), size(1 << 30)), "less log than database");
    }

    #[test]
    fn what_is_applied_while_a_snapshot_is_written_counts_for_the_next_one() {
        let mut schedule = SnapshotSchedule::new(SnapshotPolicy::Default, Index(0), Term(0));
        (1..=5000).for_each(|index| schedule.handle_applied(Index(index), 4096));
        schedule.handle_started(size(0));
        (5001..=10_000).for_each(|index| schedule.handle_applied(Index(index), 4096));
        assert!(!schedule.is_due(Index(10_000), Term(1), size(0)), "one at a time");
        schedule.handle_ended(Some((Index(5000), Term(1))), Time(0));
        assert!(schedule.is_due(Index(10_000), Term(1), size(0)));
    }

    #[test]
    fn one_for_a_peer_is_made_at_once_but_not_again_and_again() {
        let mut schedule = SnapshotSchedule::new(SnapshotPolicy::Default, Index(10), Term(2));
        let start = Time(7);
        assert!(!schedule.is_wanted(Index(10), Term(2), false, start), "there is one");
        assert!(schedule.is_wanted(Index(10), Term(2), true, start), "it cannot be read");
        assert!(!schedule.is_wanted(Index(11), Term(1), true, start), "it would count as older");
        assert!(schedule.is_wanted(Index(11), Term(2), false, start));
        let mut now = start;
        for failures in 1..10 {
            schedule.handle_started(size(0));
            assert!(!schedule.is_wanted(Index(12), Term(2), true, now), "one at a time");
            schedule.handle_ended(None, now);
            assert!(!schedule.is_wanted(Index(12), Term(2), true, now), "a full disk is not hammered");
            now = now.after(snapshot_pause(failures));
            assert!(schedule.is_wanted(Index(12), Term(2), true, now));
        }
        assert_eq!(snapshot_pause(9), snapshot_pause(u32::MAX));
        schedule.handle_started(size(0));
        schedule.handle_ended(Some((Index(12), Term(2))), now);
        assert!(!schedule.is_wanted(Index(12), Term(2), false, now));
        assert!(schedule.is_wanted(Index(13), Term(2), false, now));
    }

    #[test]
    fn a_snapshot_of_a_lower_term_than_the_last_waits() {
        let given = SnapshotPolicy::Exact { threshold: 1, trailing: 4, dynamic: false };
        let schedule = SnapshotSchedule::new(given, Index(16), Term(2));
        assert!(!schedule.is_due(Index(17), Term(1), size(0)));
        assert!(schedule.is_due(Index(18), Term(2), size(0)));
    }

    #[test]
    fn with_page_tables_the_log_is_bounded_by_their_bytes() {
        let mut schedule = SnapshotSchedule::new(SnapshotPolicy::Default, Index(0), Term(1));
        schedule.set_budget(crate::pages::MemoryBudget::DEFAULT);
        schedule.handle_applied(Index(1), 20 << 20);
        let is_due = |mib: u64| schedule.is_due(Index(1), Term(1), size(mib << 20));
        assert_eq!([40, 41, 500, 501, 20_480, 20_481].map(is_due), [true, false, false, true, true, false]);
        let many = DataSize { bytes: 501 << 20, databases: 20_000 };
        assert!(!schedule.is_due(Index(1), Term(1), many), "the table has the first page of each");
    }
}
