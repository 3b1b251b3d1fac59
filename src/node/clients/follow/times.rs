//! Commit times: when this node applied recent entries. The log itself has no times.
//!
//! Invariant: an entry's latest time was read after the entry was applied, so it is never before the commit. A full
//! table merges neighbours, which only widens the bounds. An earliest time of 0 says that the latest may be far too late.

use std::collections::VecDeque;

use crate::base::Index;
use crate::codec::client::follow::CommitTime;

/// Spans in the table: at most 512 KiB, and enough for each entry of the default log.
const SPANS_MAX: usize = 16_384;

/// Entries in a span that is longer than this have only an upper bound for their time.
const PRECISE_US: u64 = 1_000_000;

/// The length of a span until the table is full.
const RESOLUTION_US: u64 = 1000;

/// Consecutive entries that share their bounds.
#[derive(Clone, Copy, Debug)]
struct Span {
    last: Index,
    /// When the first of the entries was applied.
    began_us: u64,
    time: CommitTime,
}

impl Span {
    /// Adds the entries of the next span, if all of them were applied within `resolution_us`.
    fn absorb(&mut self, next: &Self, resolution_us: u64) -> bool {
        let length_us = next.time.latest_us.abs_diff(self.began_us);
        let fits = length_us < resolution_us;
        if fits {
            let earliest_us = self.time.earliest_us.min(next.time.earliest_us);
            self.time.earliest_us = if length_us > PRECISE_US { 0 } else { earliest_us };
            self.last = next.last;
            self.time.latest_us = self.time.latest_us.max(next.time.latest_us);
        }
        fits
    }
}

/// A bounded table of the times at which recent entries were applied.
#[derive(Debug, Default)]
pub(super) struct CommitTimes {
    spans: VecDeque<Span>,
    /// All that was committed before this time is in the table.
    complete_until_us: u64,
}

impl CommitTimes {
    /// The last entry that has a time.
    pub fn last_index(&self) -> Index {
        self.spans.back().map_or(Index(0), |span| span.last)
    }

    /// All entries up to `applied` were applied by `wall_us`. The log begins at `first`.
    pub fn note(&mut self, applied: Index, wall_us: u64, first: Index) {
        if applied == self.last_index() {
            return;
        }
        if applied < self.last_index() {
            // A snapshot has replaced databases that were ahead of the log. The spans must stay sorted.
            *self = Self::default();
        }
        let time = CommitTime { earliest_us: self.complete_until_us.min(wall_us), latest_us: wall_us };
        let span = Span { last: applied, began_us: wall_us, time };
        if self.spans.back_mut().is_some_and(|last| last.absorb(&span, RESOLUTION_US)) {
            return;
        }
        if self.spans.len() >= SPANS_MAX {
            self.thin(first);
        }
        self.spans.push_back(span);
    }

    /// Entries that are not applied yet were committed after this time.
    pub fn note_current(&mut self, wall_us: u64) {
        self.complete_until_us = wall_us;
    }

    /// Entries that are not applied yet may have been committed long ago.
    pub fn note_stale(&mut self) {
        self.complete_until_us = 0;
    }

    /// The earliest and latest possible commit time of an applied entry.
    pub fn of(&self, index: Index) -> CommitTime {
        let span = self.spans.get(self.spans.partition_point(|span| span.last < index));
        span.map_or(CommitTime { earliest_us: 0, latest_us: u64::MAX }, |span| span.time)
    }

    /// Frees a quarter of the table. Spans of deleted entries go first; then the shortest are merged.
    fn thin(&mut self, first: Index) {
        self.spans.retain(|span| span.last.next() >= first);
        let mut resolution_us = RESOLUTION_US;
        while self.spans.len() > SPANS_MAX / 4 * 3 {
            resolution_us = resolution_us.saturating_mul(2);
            let mut spans = Vec::from(std::mem::take(&mut self.spans));
            spans.dedup_by(|next, kept| kept.absorb(next, resolution_us));
            self.spans = spans.into();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{CommitTimes, SPANS_MAX};
    use crate::base::{Index, Prng};

    #[test]
    fn bounds_enclose_each_commit_and_stay_close_in_a_full_table() {
        let mut times = CommitTimes::default();
        let mut random = Prng::for_test(1);
        let mut now = 1_000_000;
        let mut commits = Vec::new();
        for index in 1..=50_000 {
            now += random.next_u64() % 3000 + if index % 1000 == 0 { 5_000_000 } else { 0 };
            commits.push(now);
            times.note(Index(index), now, Index(1));
            times.note_current(now);
            assert!(times.spans.len() <= SPANS_MAX);
        }
        for (index, committed) in (1..).zip(commits) {
            let time = times.of(Index(index));
            assert!((time.earliest_us..=time.latest_us).contains(&committed), "entry {index}: {time:?}");
            assert!(time.latest_us - committed < 64_000, "entry {index}: {time:?}");
        }
    }

    #[test]
    fn entries_that_are_applied_again_after_an_older_snapshot_keep_true_bounds() {
        let mut times = CommitTimes::default();
        times.note(Index(10), 1_000_000, Index(1));
        times.note_current(2_000_000);
        times.note(Index(8), 3_000_000, Index(9));
        times.note(Index(10), 4_000_000, Index(9));
        assert!(times.of(Index(9)).earliest_us <= 1_000_000);
    }

    #[test]
    fn a_time_that_merging_or_catching_up_makes_late_has_only_an_upper_bound() {
        let mut times = CommitTimes::default();
        let minute = 60_000_000;
        for index in 1..=20_000 {
            times.note_current(index * minute - 1);
            times.note(Index(index), index * minute, Index(1));
        }
        for index in 1..=20_000 {
            let time = times.of(Index(index));
            assert!(time.latest_us == index * minute || time.earliest_us == 0, "entry {index}: {time:?}");
        }
        times.note_stale();
        times.note(Index(20_001), 30_000 * minute, Index(1));
        assert_eq!([20_000, 20_001].map(|index| times.of(Index(index)).earliest_us == 0), [false, true]);
    }

    #[test]
    fn replayed_entries_have_only_an_upper_bound() {
        let mut times = CommitTimes::default();
        times.note(Index(500), 9_000_000, Index(1));
        let time = times.of(Index(7));
        assert_eq!((time.earliest_us, time.latest_us), (0, 9_000_000));
    }
}
