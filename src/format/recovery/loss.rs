//! Lost entries: entries that were synced and are missing. Later batches reveal them. They indicate
//! damage, since a power failure loses no synced entry.

use std::fmt;
use std::ops::RangeInclusive;

use super::{ClosedSegment, Planner, SegmentFile};
use crate::base::limits::SEGMENT_BYTES;
use crate::base::{EntryKind, Index, Payload, Term};
use crate::codec::membership::Configuration;
use crate::format::names::FileName;
use crate::format::segment::{BatchInfo, Behind, LastChange, Mark, SEGMENT_HEADER};

/// Within this many entries of the expected index, a segment's only mark needs no file name to confirm it.
const NEAR: u64 = 16_384;

/// The smallest size of an entry in a segment: its header and one word.
const ENTRY_BYTES_MIN: u64 = 24;

/// Entries that were durable and are lost.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Loss {
    /// The index of the first lost entry.
    pub first: Index,
    /// The index of the last entry that is known to be lost.
    pub last: Index,
    /// The defect that was found where they should be.
    pub why: String,
    /// Whether files are missing or belong to another log, rather than damaged.
    pub misplaced: bool,
    /// The only evidence is an open segment whose entries the log already has. Nothing is lost if a copy in two passes
    /// has left it behind. But it may also have overwritten the real end of the log.
    pub is_outdated_segment: bool,
    /// The last entry whose head was read, and the highest term up to it.
    read_to: (Index, Term),
    configuration: Option<Configuration>,
    /// Whether an entry after that configuration may be a newer one.
    may_hide_change: bool,
}

impl Loss {
    /// The term of the last lost entry; `None` if its head cannot be read.
    pub fn term(&self) -> Option<Term> {
        let (index, term) = self.read_to;
        (index == self.last).then_some(term)
    }

    /// The newest configuration among the lost entries that can be read.
    pub fn configuration(&self) -> Option<&Configuration> {
        self.configuration.as_ref()
    }

    /// Whether a lost entry may be a configuration that is newer than all that can be read.
    pub fn may_hide_change(&self) -> bool {
        self.may_hide_change || self.term().is_none()
    }

    /// Records entries that were found past the end of the log, in the order of their indexes.
    fn note(&mut self, indexes: RangeInclusive<Index>, term: Term, change: &LastChange) {
        let (read_to, highest) = self.read_to;
        if *indexes.end() < self.first {
            return;
        }
        self.may_hide_change |= *indexes.start() > read_to.next();
        match change {
            LastChange::None => {}
            LastChange::Unreadable => self.may_hide_change = true,
            LastChange::To(found) => {
                self.configuration = Some(found.clone());
                self.may_hide_change = false;
            }
        }
        self.read_to = (read_to.max(*indexes.end()), highest.max(term));
        self.last = self.last.max(*indexes.end());
    }
}

impl fmt::Display for Loss {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}; entries {} to {} are lost", self.why, self.first, self.last)
    }
}

fn after(index: Index, count: u64) -> Index {
    Index(index.0.saturating_add(count))
}

/// Whether a payload of the log equals `found`. Of old segments, a start may have read only the lengths.
fn is_same_payload(logged: &Payload, found: &Payload) -> bool {
    logged.len() == found.len() && logged.fingerprint().is_none_or(|it| Some(it) == found.fingerprint())
}

impl SegmentFile {
    /// Forgets marks of good batches that this library did not write: see [`Mark`]. A segment's only mark is trusted
    /// only in a closed segment whose name confirms it, or where its position in the log does.
    pub(super) fn forget_foreign_marks(&mut self) {
        let named = match FileName::parse(&self.name) {
            FileName::Closed(first, _) => Some(first),
            _ => None,
        };
        let follow = |pair: &[BatchInfo]| match pair {
            [before, batch] => before
                .mark
                .zip(batch.mark)
                .is_some_and(|(before_mark, mark)| mark.follows(before_mark, before.count)),
            _ => false,
        };
        let confirmed = match (self.batches.len(), named) {
            (1, Some(named)) => self.first(named) == Some(named),
            // An open segment's only mark is judged later, by its position in the log: see `Planner::trusts_mark`.
            _ => self.batches.windows(2).all(follow),
        };
        if !confirmed {
            self.batches.iter_mut().for_each(|batch| batch.mark = None);
        }
    }

    /// The index of its first entry, if its first batch has a mark.
    pub(super) fn first(&self, expected: Index) -> Option<Index> {
        Some(self.batches.first()?.mark?.first(expected))
    }

    /// The batches after the defect that belong to this log, each with its first index. `firsts` is the range of
    /// indexes at which the segment can begin. A mark is trusted if the bytes before its batch could hold the entries
    /// before its index. That rules out uninitialised bytes from the C library, and segments that a client has stored
    /// as data: those indicate other positions.
    fn own_batches_after_defect(&self, firsts: &RangeInclusive<Index>) -> Vec<(Index, &Behind)> {
        let (least, most) = match self.first(*firsts.start()) {
            Some(first) => (after(first, self.entries.len() as u64), after(first, self.entries.len() as u64)),
            None if self.batches.is_empty() => (*firsts.start(), *firsts.end()),
            None => return Vec::new(),
        };
        let defect = self.defect_offset();
        let mut before: Option<(Mark, u64)> = None;
        let own = self.behind.iter().filter_map(|batch| {
            let mark = batch.mark?;
            let first = mark.first(least);
            let distance = batch.offset.saturating_sub(defect);
            let fits = first <= after(most, distance / ENTRY_BYTES_MIN);
            // Two consecutive marks confirm each other, even where an earlier segment is missing.
            let follows =
                before.replace((mark, batch.count)).is_some_and(|(it, count)| mark.follows(it, count));
            let is_later = first >= after(least, (distance > 0).into());
            (is_later && (fits || follows && batch.spans_a_page())).then_some((first, batch))
        });
        own.collect()
    }
}

impl Planner<'_> {
    /// Records that the usable log ends here, although it had more entries. Later segments are quarantined.
    pub(super) fn lose(&mut self, why: String, misplaced: bool) {
        if self.next() <= self.snapshot_index() {
            self.restart_at(self.snapshot_index().next());
        }
        let first = self.next();
        self.plan.loss = Some(Loss {
            first,
            last: first,
            why,
            misplaced,
            is_outdated_segment: false,
            read_to: (first.prev(), Term(0)),
            configuration: None,
            may_hide_change: false,
        });
    }

    /// The range of indexes at which the next open segment can begin.
    fn possible_open_starts(&self) -> RangeInclusive<Index> {
        let next = self.next();
        let covered = self.snapshot_index().next();
        // A snapshot may have been taken in the middle of it.
        let behind_closed = self.log.closed.iter().map(|segment| segment.last.next()).max();
        let least = match behind_closed {
            Some(index) if self.plan.entries.is_empty() => index.min(next),
            _ => next,
        };
        let known = self.plan.loss.as_ref().map_or(next, |loss| loss.last.next()).max(covered);
        let is_after_gap =
            self.plan.loss.is_some() || self.cut_off.is_some() && !self.plan.entries.is_empty();
        least..=after(known, if is_after_gap { SEGMENT_BYTES / ENTRY_BYTES_MIN } else { 0 })
    }

    /// Whether a batch of the next open segment proves that its defect is in bytes that were synced.
    pub(super) fn is_damaged(&self, file: &SegmentFile) -> bool {
        let proves =
            |batch: &Behind| batch.offset > file.used && batch.mark.is_some_and(Mark::follows_durable);
        let own = file.own_batches_after_defect(&self.possible_open_starts());
        own.into_iter().any(|(_, batch)| proves(batch)) || file.has_later_unmarked_write()
    }

    /// Adds the entries of an open segment that lie beyond the end of the usable log to the loss. Unless a mark says
    /// otherwise, the segment begins at `counted`.
    pub(super) fn note_lost_in_open(&mut self, file: &SegmentFile, counted: Index) {
        let is_plausible =
            |first: &Index| file.batches.len() > 1 || self.has_marks() || first.0.abs_diff(counted.0) <= NEAR;
        let first = file.first(counted).filter(is_plausible).unwrap_or(counted);
        self.note_lost_entries(file, first, &self.possible_open_starts());
    }

    /// Adds the entries of a closed segment that lie beyond the end of the usable log to the loss.
    pub(super) fn note_lost_in_closed(&mut self, segment: &ClosedSegment) {
        self.note_lost_entries(&segment.file, segment.first, &(segment.first..=segment.first));
        if let Some(loss) = &mut self.plan.loss {
            loss.last = loss.last.max(segment.last);
        }
    }

    fn note_lost_entries(&mut self, file: &SegmentFile, mut index: Index, firsts: &RangeInclusive<Index>) {
        let Some(loss) = &mut self.plan.loss else { return };
        for entry in &file.entries {
            let change = match entry.kind {
                EntryKind::Change => LastChange::decode(&entry.payload.contiguous()),
                EntryKind::Command | EntryKind::Barrier => LastChange::None,
            };
            loss.note(index..=index, entry.term, &change);
            index = index.next();
        }
        let unmarked = file.unmarked_behind();
        if unmarked.is_empty() {
            for (first, batch) in file.own_batches_after_defect(firsts) {
                loss.note(first..=after(first, batch.count).prev(), batch.term, &batch.change);
            }
        }
        let mut end = file.defect_offset();
        for batch in unmarked {
            // A batch whose head cannot be read had at least one entry.
            let first = after(index, (batch.offset > end).into());
            index = after(first, batch.count);
            end = batch.offset.saturating_add(batch.len);
            loss.note(first..=index.prev(), batch.term, &batch.change);
        }
    }

    /// Whether this library wrote the first mark of an open segment. Uninitialised bytes from the C library can
    /// indicate any index, so an only mark must fit the other segments.
    fn trusts_mark(&self, file: &SegmentFile, first: Index) -> bool {
        let is_behind_defect = self.cut_off.is_some() && first >= self.next();
        let is_near = first.0.abs_diff(self.next().0) <= NEAR;
        file.batches.len() > 1
            || is_near && is_behind_defect
            || self.has_marks() && (is_near || self.follows_closed(file))
    }

    /// Whether an open segment's mark names the entry after a closed segment, and no segment begins with other entries
    /// there. A copy in two passes leaves such a pair behind, however far the log has grown in between.
    fn follows_closed(&self, file: &SegmentFile) -> bool {
        let agrees = |other: &ClosedSegment| {
            let mut pairs = other.file.entries.iter().zip(&file.entries);
            pairs.all(|(logged, found)| {
                logged.term == found.term && is_same_payload(&logged.payload, &found.payload)
            })
        };
        let closed = &self.log.closed;
        closed.iter().map(|segment| segment.last.next()).any(|first| {
            file.first(first) == Some(first) && closed.iter().filter(|other| other.first == first).all(agrees)
        })
    }

    /// Whether any segment is certainly this library's.
    pub(super) fn has_marks(&self) -> bool {
        self.log.closed.iter().any(ClosedSegment::is_marked)
            || self.log.open.iter().any(|file| file.batches.len() > 1 && file.first(self.next()).is_some())
    }

    /// Finds the position of an open segment in the log. Returns `false` if it does not continue the log so far, which
    /// means that the entries in between are lost.
    pub(super) fn place(&mut self, file: &SegmentFile) -> bool {
        let next = self.next();
        let covered = self.snapshot_index().next();
        let Some(first) = file.first(next).filter(|first| self.trusts_mark(file, *first)) else {
            return true;
        };
        if first != next
            && first <= covered
            && next <= covered
            && (first > next || self.plan.entries.is_empty())
        {
            // The snapshot has the missing entries.
            self.restart_at(first);
        } else if first != next {
            let is_intact = self.cut_off.is_none();
            let why = match self.cut_off.take() {
                Some(defect) if first > next => {
                    self.lose(defect.text, false);
                    return false;
                }
                _ => format!("{}: expected entry {next} first, found entry {first}", file.name),
            };
            let is_outdated = is_intact && self.has_entries_of(file, first);
            self.lose(why, true);
            if let Some(loss) = &mut self.plan.loss {
                loss.is_outdated_segment = is_outdated;
            }
            return false;
        }
        self.cut_off = None;
        true
    }

    /// Whether the log so far, or the snapshot before it, has all entries of a segment that begins at `first`.
    fn has_entries_of(&self, file: &SegmentFile, first: Index) -> bool {
        file.entries.iter().zip(0..).all(|(stored, offset)| {
            let index = after(first, offset);
            self.plan.entry(index).map_or(index <= self.snapshot_index(), |entry| {
                entry.term == stored.term && is_same_payload(&entry.payload, &stored.payload)
            })
        })
    }
}

impl ClosedSegment {
    /// Whether the segment has batches that this library wrote.
    pub fn is_marked(&self) -> bool {
        self.file.first(self.first).is_some()
            || !self.file.own_batches_after_defect(&(self.first..=self.first)).is_empty()
    }

    /// Whether the head of its first batch is readable, and was not written by this library.
    pub(super) fn is_written_by_c(&self) -> bool {
        let is_first = |batch: &Behind| batch.offset == SEGMENT_HEADER.len() as u64;
        (!self.file.batches.is_empty() || self.file.behind.iter().any(is_first)) && !self.is_marked()
    }

    /// Describes the first batch whose mark contradicts its position in the log, if there is one.
    pub(super) fn misplaced(&self) -> Option<String> {
        let mut index = self.first;
        for batch in &self.file.batches {
            let found = batch.mark.map_or(index, |mark| mark.first(index));
            if found != index {
                let name = &self.file.name;
                return Some(format!(
                    "load closed segment {name}: expected entry {index}, found entry {found}"
                ));
            }
            index = after(index, batch.count);
        }
        None
    }
}
