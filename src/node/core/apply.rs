//! Applies committed entries to the databases.

use super::Core;
use crate::base::{Entry, EntryKind, Event, Time};

impl Core {
    /// Applies all entries that consensus returned at once.
    pub(in crate::node) fn apply(&mut self, entries: &[Entry], now: Time) {
        let last = entries.last().map_or(0, |entry| entry.index.0);
        self.recorder.note(now, Event::Apply, [last, entries.len() as u64]);
        for entry in entries {
            self.apply_one(entry, now);
            if self.failed.is_some() {
                // The entry does not count as applied: no snapshot may cover it.
                return;
            }
            self.applied = (entry.index, entry.term);
            self.counters.handle_applied(entry.payload.len());
            self.schedule.handle_applied(entry.index, entry.payload.len());
            self.space.handle_applied(entry.payload.len() as u64);
        }
        if let Some(last) = entries.last() {
            self.consensus.handle_applied(last.index);
        }
        self.space.handle_size(self.databases.size());
        self.start_snapshot_if_due();
    }

    fn apply_one(&mut self, entry: &Entry, now: Time) {
        match entry.kind {
            EntryKind::Barrier => {}
            EntryKind::Change => {
                self.forget_removed();
                self.finish_changes(entry.index, entry.term, now);
            }
            EntryKind::Command => {
                if self.proposer.handle_committed(&mut self.databases, entry.index, entry.term, now) {
                    return;
                }
                if let Err(failure) = self.applier.apply(&mut self.databases, entry.index, &entry.payload) {
                    log::error!("{failure}");
                    self.failed = Some(failure.to_string());
                    self.consensus.fail(&failure.to_string());
                    self.lose_leadership(now);
                }
            }
        }
    }
}
