//! Closed segments: which of them belong to the log, and how damaged ones are handled.

use super::{ClosedSegment, Planner, RecoveryStep};
use crate::base::Index;
use crate::format::segment::SEGMENT_HEADER;
use crate::format::{Class, FormatError, names};

impl ClosedSegment {
    /// The number of entries that the segment should have, according to its name.
    fn promised(&self) -> u64 {
        self.last.0.saturating_sub(self.first.0).saturating_add(1)
    }

    /// The number of those entries that are in intact batches, and the offset at which these batches end.
    fn usable(&self) -> (u64, u64) {
        let mut count = 0u64;
        let mut end = self.file.used.min(SEGMENT_HEADER.len() as u64);
        for batch in &self.file.batches {
            let sum = count.saturating_add(batch.count);
            if sum > self.promised() {
                break;
            }
            count = sum;
            end = batch.offset.saturating_add(batch.len);
        }
        (count, end)
    }

    fn is_complete(&self) -> bool {
        self.usable().0 == self.promised() && self.file.entries.len() as u64 == self.promised()
    }

    /// Whether the range in the name is empty, which happens when a segment is closed without entries.
    fn is_empty_range(&self) -> bool {
        self.last.next() == self.first && self.file.entries.is_empty()
    }

    fn defect(&self) -> FormatError {
        let name = &self.file.name;
        let promised = self.promised();
        let (usable, end) = self.usable();
        let class = self.file.end.as_ref().err().map_or(Class::Corrupt, |error| error.class);
        let found = self.file.entries.len();
        let text = match &self.file.end {
            Err(error) => error.text.clone(),
            Ok(()) => format!("found {found} entries (expected {promised})"),
        };
        let rest = format!("{usable} of {promised} entries are good, up to byte {end} of {}", self.file.size);
        FormatError::new(class, format!("load closed segment {name}: {text}; {rest}"))
    }
}

impl<'a> Planner<'a> {
    /// Takes the closed segments that belong to the log.
    pub(super) fn closed(&mut self) -> Result<(), FormatError> {
        let mut chain = Vec::new();
        for segment in &self.log.closed {
            if !segment.is_empty_range() {
                chain.push(segment);
            } else if segment.file.blank || segment.file.end.is_ok() || segment.file.tail_zero {
                self.plan.notes.push(format!("{} deleted: no entries in it", segment.file.name));
                self.unlink(&segment.file.name);
            } else {
                self.put_aside(&segment.file.name, "expected no entries, found other bytes");
            }
        }
        let chain = self.continuing_the_snapshot(chain)?;
        let mut rest = chain.as_slice();
        while let Some(segment) = rest.first() {
            let same = rest.iter().take_while(|other| other.first == segment.first).count();
            let (group, behind) = rest.split_at(same.max(1));
            rest = behind;
            if self.plan.loss.is_none() && segment.first > self.next() && segment.is_marked() {
                self.lose(self.unexpected(segment).text, true);
            }
            if self.plan.loss.is_some() {
                group.iter().for_each(|segment| self.quarantine_closed(segment));
            } else if segment.first == self.next() {
                self.take_best(group, chain.iter().all(|other| other.last <= segment.last))?;
            } else {
                group.iter().try_for_each(|segment| self.drop_redundant(segment))?;
            }
        }
        Ok(())
    }

    /// Selects segments as the C library does: the contiguous segments at the end of the log, if they reach back to the
    /// snapshot.
    fn continuing_the_snapshot(
        &mut self,
        closed: Vec<&'a ClosedSegment>,
    ) -> Result<Vec<&'a ClosedSegment>, FormatError> {
        let Some(snapshot) = self.snapshot else {
            self.restart_at(Index(1));
            return Ok(closed);
        };
        let index = snapshot.name.index;
        self.restart_at(index.next());
        let Some(end) = closed.iter().map(|segment| segment.last).max() else { return Ok(closed) };
        let open: usize = self.log.open.iter().map(|file| file.entries.len()).sum();
        let reached = Index(end.0.saturating_add(open as u64));
        if end < index && reached < index {
            // The snapshot has made these segments obsolete, and they are left in place. An open segment could follow
            // either them or the snapshot. Only a mark shows which.
            let used = self.log.open.iter().find(|file| !file.unused());
            if used.is_none_or(|file| file.first(index).is_none()) {
                self.cut_off = Some(self.behind_snapshot(reached));
            }
            return Ok(Vec::new());
        }
        // If the open segments fill the gap between the closed ones and the snapshot, they directly follow the closed
        // ones. This library may take a snapshot in the middle of an open segment, and C reads such a directory in the
        // same way.
        let mut run: Vec<&ClosedSegment> = Vec::new();
        let mut run_end = Index(0);
        for segment in closed {
            if segment.first > run_end.next() {
                run.clear();
            }
            run_end = run_end.max(segment.last);
            run.push(segment);
        }
        match run.first() {
            Some(first) if first.first > index.next() => {
                let text = format!(
                    "closed segment {} is past last snapshot {}; expected entries from index {} on, found {}",
                    first.file.name,
                    snapshot.data,
                    index.next(),
                    first.first
                );
                Err(FormatError::new(Class::Corrupt, text))
            }
            first => {
                self.restart_at(first.map_or(index.next(), |first| first.first));
                Ok(run)
            }
        }
    }

    /// Takes the best of several segments with the same first index: an interrupted truncation leaves both the old
    /// segment and its shortened copy. Choosing the longer one is safe: its additional entries were never truncated.
    fn take_best(&mut self, group: &[&ClosedSegment], newest: bool) -> Result<(), FormatError> {
        let canonical =
            |segment: &ClosedSegment| segment.file.name == names::closed_name(segment.first, segment.last);
        let rank = |segment: &ClosedSegment| (segment.usable().0, segment.is_complete(), canonical(segment));
        let Some(best) = group.iter().max_by_key(|segment| rank(segment)) else { return Ok(()) };
        let earlier = self.plan.steps.len();
        self.take_closed(best, newest)?;
        // The others are removed first: the best one may be renamed to the name of one of them.
        let repair = self.plan.steps.split_off(earlier);
        let others = group.iter().filter(|segment| segment.file.name != best.file.name);
        others.into_iter().try_for_each(|segment| self.drop_redundant(segment))?;
        self.plan.steps.extend(repair);
        Ok(())
    }

    fn take_closed(&mut self, segment: &ClosedSegment, newest: bool) -> Result<(), FormatError> {
        if segment.last < segment.first || segment.first == Index(0) {
            return Err(self.unexpected(segment));
        }
        let (usable, end) = segment.usable();
        if let Some(why) = segment.misplaced() {
            self.lose(why, true);
            self.quarantine_closed(segment);
            return Ok(());
        }
        if segment.is_complete() {
            self.keep(segment, usable, end);
            return Ok(());
        }
        let defect = segment.defect();
        if segment.last <= self.snapshot_index() {
            // Nothing is lost: the snapshot has it all. Earlier entries are of no use with a gap after them.
            self.put_aside(&segment.file.name, &defect.text);
            self.restart_at(segment.last.next());
            return Ok(());
        }
        // The segment was complete and durable when it was closed, so missing entries are a loss. But a crash of the C
        // library can leave the end of its log shorter than the name says. In a log without marks, a segment that is empty
        // or held only the first configuration counts as such an end.
        let is_end_of_log = newest && self.log.open.iter().all(|file| file.entries.is_empty());
        let is_left_by_crash = segment.is_written_by_c() && segment.file.only_ends_early()
            || (segment.file.size == 0 || segment.last == Index(1)) && !self.has_marks();
        let damaged = usable < segment.promised() && !(is_end_of_log && is_left_by_crash);
        if !(newest || damaged) || !self.settings.auto_recovery || segment.file.malformed() {
            return Err(defect);
        }
        let last = Index(segment.first.0.saturating_add(usable)).prev();
        if usable == 0 || last < self.snapshot_index() {
            self.put_aside(&segment.file.name, &defect.text);
            if last < self.snapshot_index() {
                self.restart_at(self.snapshot_index().next());
            }
        } else {
            self.keep(segment, usable, end);
        }
        if damaged {
            self.lose(defect.text, false);
            self.note_lost_in_closed(segment);
        } else {
            self.cut_off = Some(defect);
        }
        Ok(())
    }

    /// Quarantines a segment whose entries follow lost ones, unless the snapshot has them.
    fn quarantine_closed(&mut self, segment: &ClosedSegment) {
        if segment.last > self.snapshot_index() {
            self.note_lost_in_closed(segment);
            self.put_aside(&segment.file.name, "it follows entries that are lost");
        }
    }

    /// Takes the first `count` entries, which end at byte `end`.
    fn keep(&mut self, segment: &ClosedSegment, count: u64, end: u64) {
        let file = &segment.file;
        let last = Index(segment.first.0.saturating_add(count)).prev();
        let to = names::closed_name(segment.first, last);
        if end < file.size {
            if file.tail_zero && segment.is_complete() {
                let zeros = file.size.saturating_sub(end);
                self.plan
                    .notes
                    .push(format!("{} truncated to {end} bytes: {zeros} trailing zeros", file.name));
            } else {
                self.copy_aside(file, &segment.defect().text, false);
            }
            self.plan.steps.push(RecoveryStep::Cut { name: file.name.clone(), len: end, to });
        } else if file.name != to {
            if !segment.is_complete() {
                let copied = segment.defect().text;
                self.plan.notes.push(format!("{} was renamed to {to}: {copied}", file.name));
            }
            self.plan.steps.push(RecoveryStep::Rename { from: file.name.clone(), to });
        }
        self.take(file, usize::try_from(count).unwrap_or(usize::MAX));
    }

    /// Skips a segment whose entries have all been taken from another one.
    fn drop_redundant(&mut self, segment: &ClosedSegment) -> Result<(), FormatError> {
        if segment.first >= self.next() || segment.last >= self.next() || segment.last < segment.first {
            return Err(self.unexpected(segment));
        }
        if segment.last <= self.snapshot_index() {
            if segment.first < self.plan.first_index {
                // Otherwise the next load would use it instead of the damaged segment, and arrive at a different log.
                self.put_aside(&segment.file.name, "it overlaps a damaged segment");
            }
            return Ok(());
        }
        let mut index = segment.first;
        for stored in &segment.file.entries {
            let same = self.plan.entry(index).is_some_and(|entry| {
                (entry.term, entry.kind, &entry.payload) == (stored.term, stored.kind, &stored.payload)
            });
            if !same {
                return Err(self.unexpected(segment));
            }
            index = index.next();
        }
        if self.log.open.iter().any(|file| !file.unused()) {
            // It is unknown which of the overlapping segments the open one follows.
            return Err(self.unexpected(segment));
        }
        if segment.is_complete() {
            self.plan
                .notes
                .push(format!("{} deleted: its entries are in another segment", segment.file.name));
            self.unlink(&segment.file.name);
        } else {
            self.put_aside(&segment.file.name, &segment.defect().text);
        }
        Ok(())
    }

    fn unexpected(&self, segment: &ClosedSegment) -> FormatError {
        let name = &segment.file.name;
        let next = self.next();
        let text = format!("unexpected closed segment {name}: first index should have been {next}");
        let found = format!("found {} to {}", segment.first, segment.last);
        FormatError::new(Class::Corrupt, format!("{text}; {found}"))
    }
}
