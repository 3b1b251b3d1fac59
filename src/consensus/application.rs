//! Committed entries on their way to the databases.
//!
//! After a start, or on a follower that lagged at an election, most of them may be on disk only. They are read and
//! applied in chunks, one after the other. So a start takes no more memory than the entries after it.

use super::Effect;
use super::adapter::Consensus;
use crate::base::{Entry, Index, Time, Unread, limits};

/// How often a chunk that was not found is read again. The log writer renames and cuts segments meanwhile.
const TRIES: u32 = 5;

/// Committed entries that are not handed out yet.
#[derive(Debug, Default)]
pub(super) struct Application {
    /// The last committed entry.
    committed: Index,
    /// The first entry of the chunk that is being read.
    reading: Option<Index>,
    failures: u32,
    /// When the next piece is to be read for which there was no descriptor, thread or memory.
    again_at: Option<Time>,
}

impl Application {
    /// Whether the next entries to apply come from the disk.
    pub(super) fn reads(&self) -> bool {
        self.reading.is_some() || self.waits()
    }

    /// Whether there is something to do when time has passed.
    pub(super) fn waits(&self) -> bool {
        self.again_at.is_some()
    }
}

impl Consensus {
    /// All up to `last` is committed and durable.
    pub(super) fn handle_committed(&mut self, last: Index) {
        self.application.committed = last;
        self.hand_out();
    }

    /// Hands out the entries that are in memory, or requests the next chunk from disk.
    fn hand_out(&mut self) {
        let (first, last) = (self.handed_out.next(), self.application.committed);
        if self.application.reads() || first > last {
            return;
        }
        let on_disk = self.raw.as_ref().and_then(|raw| raw.store().piece_on_disk(first, last));
        if let Some(last) = on_disk {
            self.application.reading = Some(first);
            self.effects.push_back(Effect::ReadEntries { first, last });
            return;
        }
        let found = self.call("apply", |raw| {
            let cached = |index| match raw.store().entry(Index(index)) {
                Some(found) => found,
                None => panic!("committed entry {index}: its payload is not in memory"),
            };
            (first.0..=last.0).map(cached).collect::<Vec<Entry>>()
        });
        if let Some(entries) = found {
            self.give(entries);
        }
    }

    fn give(&mut self, entries: Vec<Entry>) {
        let Some(last) = entries.last() else { return };
        self.handed_out = last.index;
        for entry in &entries {
            if let Some((_, placed)) = self.decode_change(entry) {
                self.membership.handle_applying(placed);
            }
        }
        self.effects.push_back(Effect::Apply { entries });
    }

    /// Takes the entries from `first` on if they are the next to apply; else returns them.
    pub(super) fn take_read(
        &mut self,
        first: Index,
        result: Result<Vec<Entry>, Unread>,
    ) -> Option<Result<Vec<Entry>, Unread>> {
        if self.application.reading != Some(first) {
            return Some(result);
        }
        self.application.reading = None;
        if first != self.handed_out.next() {
            // A snapshot has replaced them.
            self.hand_out();
            return None;
        }
        let log = self.raw.as_ref().map(|raw| raw.store());
        let found = result.and_then(|mut entries| {
            entries.retain(|entry| entry.index <= self.application.committed);
            let good = !entries.is_empty() && log.is_some_and(|log| log.holds(first, &entries));
            if good { Ok(entries) } else { Err("not those of this log".to_owned().into()) }
        });
        match found {
            Ok(entries) => {
                self.application.failures = 0;
                self.give(entries);
            }
            Err(Unread { text, passes: true }) => {
                log::warn!("committed entries from {first} on cannot be read yet: {text}");
                self.application.again_at = Some(self.now.after(limits::LOG_READ_RETRY));
            }
            // Their segments are deleted before the snapshot is reported as installed.
            Err(_) if self.is_installing() => {
                self.application.again_at = Some(self.now.after(limits::LOG_READ_RETRY))
            }
            Err(_) if self.application.failures < TRIES => {
                self.application.failures += 1;
                self.hand_out();
            }
            Err(text) => self.fail(&format!("committed entries from {first} on cannot be read: {text}")),
        }
        None
    }

    /// Reads again when it is time.
    pub(super) fn check_application(&mut self) {
        let now = self.now;
        if self.application.again_at.take_if(|at| *at <= now).is_some() {
            self.hand_out();
        }
    }

    /// The last chunk is applied: more may follow.
    pub(super) fn go_on_applying(&mut self) {
        if self.applied == self.handed_out {
            self.hand_out();
        }
    }
}
