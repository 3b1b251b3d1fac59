//! Damage in segments of the C library. Its batches have no marks, which would tell where each write began.
//!
//! It has one write in flight, which may hold several batches. So an intact batch after a defect is a later write, and
//! proves damage, unless a power failure can have torn one write that holds them all.

use std::collections::BTreeSet;

use super::SegmentFile;
use crate::format::Class;
use crate::format::segment::{Behind, SEGMENT_HEADER};

impl SegmentFile {
    /// The offset of the first batch that is not good.
    pub(super) fn defect_offset(&self) -> u64 {
        self.used.max(SEGMENT_HEADER.len() as u64)
    }

    /// The batches from the defect on, if the C library wrote them.
    pub(super) fn unmarked_behind(&self) -> &[Behind] {
        // Without a batch that no client can forge, trust only those to which intact heads lead.
        let mut end = self.defect_offset();
        let is_chained = |batch: &&Behind| std::mem::replace(&mut end, end_of(batch)) == batch.offset;
        let chained = self.behind.iter().take_while(is_chained).count();
        let trusted = if self.behind.iter().any(Behind::spans_a_page) { self.behind.len() } else { chained };
        let batches = self.behind.get(..trusted).unwrap_or_default();

        let is_foreign = |pair: &[Behind]| match pair {
            [before, batch] if end_of(before) == batch.offset => {
                before.mark.zip(batch.mark).is_some_and(|(it, mark)| !mark.follows(it, before.count))
            }
            _ => false,
        };
        let is_of_c = match self.batches.as_slice() {
            [first, ..] if first.mark.is_none() => true,
            [_, _, ..] => false,
            _ => batches.iter().any(|batch| batch.mark.is_none()) || batches.windows(2).any(is_foreign),
        };
        if is_of_c { batches } else { &[] }
    }

    /// Whether the C library's batches prove that the defect of this open segment is in bytes that were synced.
    pub(super) fn has_later_unmarked_write(&self) -> bool {
        let batches = self.unmarked_behind();
        // It begins a database's transaction only after the previous one has committed. A follower may still get both in
        // one write, but can fetch them again.
        let mut databases = BTreeSet::new();
        let has_successive_commits =
            batches.iter().filter_map(|batch| batch.database.as_ref()).any(|name| !databases.insert(name));
        batches.iter().any(|batch| batch.good) && (!self.may_be_torn || has_successive_commits)
    }

    /// Whether the file only ends early, as a crash of the C library can leave a segment that it was closing.
    pub(super) fn only_ends_early(&self) -> bool {
        let is_cut = self.end.as_ref().err().is_none_or(|error| error.class == Class::Io);
        (is_cut || self.tail_zero) && !self.unmarked_behind().iter().any(|batch| batch.good)
    }
}

fn end_of(batch: &Behind) -> u64 {
    batch.offset.saturating_add(batch.len)
}
