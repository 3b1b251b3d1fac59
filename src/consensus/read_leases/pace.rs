//! Decides whether a node is too slow for a read lease, from the share of time that commits wait, or would wait, for
//! it.
//!
//! The leader tracks one entry at a time. Once a majority has stored it, the node is allowed its round-trip time plus
//! [`GRACE`] to store it too, and is *late* after that. Time spent late is added to the node's *debt*, and all other
//! time is subtracted. So the debt grows only if the node is late more than half of the time, and a slow node keeps its
//! lease if writes are rare.
//!
//! A node becomes *slow* when its debt reaches [`DEBT_MAX`] or one wait reaches [`WAIT_MAX`], and stays slow until its
//! debt is zero. It is still measured meanwhile, so its recovery is detected without delaying any commit.

use std::time::Duration;

use crate::base::{Index, Time};

/// The part of each wait that is considered normal. Under full load, commits nearly always wait for some holder.
const GRACE: Duration = Duration::from_millis(10);

/// The longest wait of one commit, as for a holder whose disk hangs.
const WAIT_MAX: Duration = Duration::from_millis(200);

/// The debt from which a node is slow. A burst of writes stays below it.
const DEBT_MAX: Duration = Duration::from_millis(500);

/// The initial and maximum debt of a slow node, and so the time for which it must keep up to recover.
const SLOW_DEBT: Duration = Duration::from_secs(5);

/// Slowness that lasts this long is more than a single stall.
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
    /// The entry that is being tracked.
    awaited: Option<Index>,
    /// For how long a majority has had it; `None` until then.
    waited: Option<Duration>,
    /// The shortest round trip seen. Network distance is a documented cost of read leases, so it is not charged.
    round_trip: Option<Duration>,
    debt: Duration,
    slow_since: Option<Time>,
}

impl Pace {
    pub(super) fn new(now: Time) -> Self {
        Self {
            updated: now,
            awaited: None,
            waited: None,
            round_trip: None,
            debt: Duration::ZERO,
            slow_since: None,
        }
    }

    /// Records a response time. The minimum approximates the network delay, since some responses do not wait for the
    /// disk.
    pub(super) fn handle_round_trip(&mut self, time: Duration) {
        self.round_trip = Some(self.round_trip.map_or(time, |shortest| shortest.min(time)));
    }

    /// `delays_commits`: whether commits wait for the node now. If not, only a slow node is measured.
    pub(super) fn update(&mut self, positions: Positions, delays_commits: bool, now: Time) {
        self.charge(now);
        if self.debt.is_zero() {
            self.slow_since = None;
        }
        let hangs = delays_commits
            && self.waited.is_some_and(|waited| waited >= WAIT_MAX)
            && self.awaited.is_some_and(|index| positions.stored < index);
        if (hangs || self.debt >= DEBT_MAX) && !self.is_slow() {
            self.slow_since = Some(now);
            self.debt = SLOW_DEBT;
        }

        let is_measured = delays_commits || self.is_slow();
        if !is_measured || self.awaited.is_none_or(|index| index <= positions.stored) {
            self.awaited = (is_measured && positions.stored < positions.last).then_some(positions.last);
            self.waited = None;
        }
        if self.waited.is_none() && self.awaited.is_some_and(|index| index <= positions.majority) {
            self.waited = Some(Duration::ZERO);
        }
    }

    /// Accounts for the time since the last update.
    fn charge(&mut self, now: Time) {
        let passed = now.since(self.updated);
        let allowed = GRACE + self.round_trip.unwrap_or_default();
        let in_time = self.waited.map_or(passed, |waited| passed.min(allowed.saturating_sub(waited)));
        let late = passed.saturating_sub(in_time).min(2 * STEP);
        self.debt = (self.debt.saturating_sub(in_time) + late).min(SLOW_DEBT);
        self.waited = self.waited.map(|waited| waited + passed.min(2 * STEP));
        self.updated = now;
    }

    pub(super) fn poll_timeout(&self) -> Option<Time> {
        if self.is_slow() {
            return None;
        }
        let waited = self.waited?;
        Some(self.updated.after(STEP.min(WAIT_MAX.saturating_sub(waited))))
    }

    pub(super) fn has_debt(&self) -> bool {
        !self.debt.is_zero()
    }

    pub(super) fn is_slow(&self) -> bool {
        self.slow_since.is_some()
    }

    /// Whether it has been slow for a long time, and has not begun to pay its debt.
    pub(super) fn stays_slow(&self) -> bool {
        self.slow_since.is_some_and(|since| self.updated.since(since) >= LASTING)
            && self.debt + DEBT_MAX > SLOW_DEBT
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
            ([1, 190, 1000], false, "a short stall now and then"),
        ] {
            let mut writer = Writer::new();
            writer.write(1000, times);
            assert_eq!(writer.pace.is_slow(), is_slow, "{case}");
        }
    }

    #[test]
    fn the_shortest_round_trip_does_not_count() {
        for (round_trip, longer, is_slow) in [(100, 105, false), (20, 25, false), (20, 150, true)] {
            let mut writer = Writer::new();
            for millis in [longer, round_trip, longer] {
                writer.pace.handle_round_trip(Duration::from_millis(millis));
            }
            writer.write(100, [1, longer, 0]);
            assert_eq!(writer.pace.is_slow(), is_slow, "{longer} ms, of which {round_trip} are distance");
        }
    }

    #[test]
    fn a_commit_waits_200_ms_for_a_hung_disk_at_any_distance() {
        let waiting = Positions { last: Index(1), majority: Index(1), stored: Index(0) };
        for round_trip in [0, 100, 300] {
            let mut pace = Pace::new(Time(0));
            pace.handle_round_trip(Duration::from_millis(round_trip));
            pace.update(waiting, true, Time(0));
            pace.update(waiting, true, Time(0).after(Duration::from_millis(7)));
            while let Some(now) = pace.poll_timeout() {
                pace.update(waiting, true, now);
            }
            assert_eq!(pace.slow_since, Some(Time(0).after(Duration::from_millis(200))));
        }
    }

    #[test]
    fn a_node_that_has_caught_up_is_no_problem_while_it_pays_its_debt() {
        for stall in [6000, 30_000] {
            let mut writer = Writer::new();
            writer.write(1, [1, stall, 500]);
            while writer.pace.is_slow() {
                assert!(!writer.pace.stays_slow(), "after {stall} ms");
                writer.pass(100);
            }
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
