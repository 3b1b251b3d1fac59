//! Judges one node by the share of time that commits wait for it, or would if it held a read lease.
//!
//! The leader follows one entry at a time. The node is *late* from [`GRACE`] after a majority has stored that entry until
//! it has stored it too. Time in which it is late adds to its debt, and all other time takes as much off. So the debt
//! grows only while the node is late more than half of the time: a slow node among few writes keeps its lease.
//!
//! A node is *slow* from a debt of [`DEBT_MAX`] until it has none. It is still measured meanwhile, so no commit has to
//! wait to find out whether it has recovered.

use std::time::Duration;

use crate::base::{Index, Time};

/// Under full load, commits nearly always wait for some holder. So much of each wait is normal for a network.
const GRACE: Duration = Duration::from_millis(10);

/// About the longest pause of writes that a holder with a hung disk causes.
const DEBT_MAX: Duration = Duration::from_millis(500);

/// The debt with which a slow node begins, and its limit: the time for which it has to keep up.
const SLOW_DEBT: Duration = Duration::from_secs(5);

/// A node that is slow for so long has not just stalled once.
const LASTING: Duration = Duration::from_secs(10);

/// Time between two updates while commits wait. At most twice as much is charged at once: after a longer gap the leader
/// itself was paused, and the node's answer may be waiting to be read.
const STEP: Duration = Duration::from_millis(50);

/// The last entries of the leader's log, of a majority's disks, and of the judged node's disk.
#[derive(Clone, Copy, Debug)]
pub(super) struct Positions {
    pub(super) last: Index,
    pub(super) majority: Index,
    pub(super) stored: Index,
}

#[derive(Debug)]
pub(super) struct Pace {
    updated: Time,
    /// The entry that is followed.
    awaited: Option<Index>,
    /// When the node is late with it; `None` until a majority has it.
    due: Option<Time>,
    debt: Duration,
    slow_since: Option<Time>,
}

impl Pace {
    pub(super) fn new(now: Time) -> Self {
        Self { updated: now, awaited: None, due: None, debt: Duration::ZERO, slow_since: None }
    }

    /// `delays_commits`: whether commits wait for the node now. If not, only a slow node is measured.
    pub(super) fn update(&mut self, positions: Positions, delays_commits: bool, now: Time) {
        let late = self.due.map_or(Duration::ZERO, |due| now.since(due.max(self.updated)));
        let in_time = now.since(self.updated).saturating_sub(late);
        self.debt = (self.debt.saturating_sub(in_time) + late.min(2 * STEP)).min(SLOW_DEBT);
        self.updated = now;
        if self.debt.is_zero() {
            self.slow_since = None;
        } else if self.debt >= DEBT_MAX && !self.is_slow() {
            self.slow_since = Some(now);
            self.debt = SLOW_DEBT;
        }

        let is_measured = delays_commits || self.is_slow();
        if !is_measured || self.awaited.is_none_or(|index| index <= positions.stored) {
            self.awaited = (is_measured && positions.stored < positions.last).then_some(positions.last);
            self.due = None;
        }
        if self.due.is_none() && self.awaited.is_some_and(|index| index <= positions.majority) {
            self.due = Some(now.after(GRACE));
        }
    }

    pub(super) fn poll_timeout(&self) -> Option<Time> {
        self.due.filter(|_| !self.is_slow()).map(|_| self.updated.after(STEP))
    }

    pub(super) fn has_debt(&self) -> bool {
        !self.debt.is_zero()
    }

    pub(super) fn is_slow(&self) -> bool {
        self.slow_since.is_some()
    }

    pub(super) fn stays_slow(&self) -> bool {
        self.slow_since.is_some_and(|since| self.updated.since(since) >= LASTING)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// One writer, and a clock in milliseconds.
    struct Writer {
        pace: Pace,
        positions: Positions,
        now: Time,
    }

    impl Writer {
        fn new() -> Self {
            let positions = Positions { last: Index(0), majority: Index(0), stored: Index(0) };
            Self { pace: Pace::new(Time(0)), positions, now: Time(0) }
        }

        fn pass(&mut self, millis: u64) {
            self.pace.update(self.positions, !self.pace.is_slow(), self.now);
            for _ in 0..millis {
                self.now = self.now.after(Duration::from_millis(1));
                self.pace.update(self.positions, !self.pace.is_slow(), self.now);
            }
        }

        /// A majority takes `majority` for each entry, the node `longer` more, and the writer then pauses.
        fn write(&mut self, count: u64, [majority, longer, pause]: [u64; 3]) {
            for _ in 0..count {
                self.positions.last = self.positions.last.next();
                self.pass(majority);
                self.positions.majority = self.positions.last;
                self.pass(longer);
                self.positions.stored = self.positions.last;
                self.pass(pause);
            }
        }
    }

    #[test]
    fn a_node_is_slow_if_commits_wait_for_it_most_of_the_time() {
        for (times, is_slow, case) in [
            ([1, 8, 0], false, "full load, and a few ms of delay"),
            ([1, 20, 0], false, "just below the limit"),
            ([1, 25, 0], true, "just above it"),
            ([40, 40, 0], false, "equally slow disks that sync in turn"),
            ([1, 150, 5], true, "a slow disk"),
            ([1, 150, 200], false, "a slow disk among few writes"),
            ([1, 400, 1000], false, "a stall now and then"),
        ] {
            let mut writer = Writer::new();
            writer.write(1000, times);
            assert_eq!(writer.pace.is_slow(), is_slow, "{case}");
        }
    }

    #[test]
    fn a_node_stays_slow_until_it_has_kept_up_for_five_seconds() {
        let mut writer = Writer::new();
        writer.write(4, [1, 150, 5]);
        for _ in 0..1000 {
            assert!(writer.pace.is_slow());
            writer.write(1, [1, 150, 5]);
        }
        assert!(writer.pace.stays_slow());
        writer.write(2450, [1, 1, 0]);
        assert!(writer.pace.is_slow());
        writer.write(50, [1, 1, 0]);
        assert!(!writer.pace.is_slow() && !writer.pace.stays_slow());
    }

    #[test]
    fn one_long_stall_costs_the_lease_but_is_no_lasting_problem() {
        let mut writer = Writer::new();
        writer.write(1, [1, 2000, 4900]);
        assert!(writer.pace.is_slow() && !writer.pace.stays_slow());
        writer.pass(100);
        assert!(!writer.pace.is_slow());
    }

    #[test]
    fn neither_a_pause_of_the_leader_nor_a_returned_lease_makes_a_node_slow() {
        let waiting = Positions { last: Index(1), majority: Index(1), stored: Index(0) };
        let mut pace = Pace::new(Time(0));
        pace.update(waiting, true, Time(0));
        assert_eq!(pace.poll_timeout(), Some(Time(0).after(STEP)));
        pace.update(waiting, true, Time(0).after(LASTING));
        assert!(pace.has_debt() && !pace.is_slow());
        for step in 1..100 {
            pace.update(waiting, false, Time(0).after(LASTING + STEP * step));
        }
        assert!(!pace.has_debt() && pace.poll_timeout().is_none());
    }
}
