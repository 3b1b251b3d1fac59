//! Hands committed entries to the caller, which applies them to the databases.
//!
//! After a start, or on a follower that lagged at an election, most of them may be only on disk. They are read and
//! applied one chunk at a time, so replaying the log needs no more memory than normal operation.
//!
//! raft-rs hands out entries that are committed and locally durable. A leader also applies entries *ahead* of its own
//! disk, once other voters that form a majority have stored them. raft-rs is told only when they are durable here too.

use super::replica::RaftReplica;
use super::{Effect, SeededBug};
use crate::base::{BrokenInvariant, Entry, Index, LogReadError, Time, limits};

/// How often a failed chunk read is retried. It can race with the log writer, which renames and truncates segments.
const TRIES: u32 = 5;

/// How far a leader applies ahead of its own disk; further entries wait for that disk. Their payloads cannot leave
/// the cache.
pub(super) const AHEAD_ENTRIES_MAX: u64 = 1024;
pub(super) const AHEAD_BYTES_MAX: usize = limits::LOG_CACHE_BYTES_MAX / 2;

/// How far the committed entries are handed out and applied.
#[derive(Debug)]
pub(super) struct Application {
    /// The last entry that is committed and durable.
    committed: Index,
    /// The last entry of an [`Effect::Apply`].
    handed_out: Index,
    applied: Index,
    /// The first entry of the chunk that is being read.
    reading: Option<Index>,
    failures: u32,
    /// When to retry a read that failed for lack of descriptors, threads or memory.
    again_at: Option<Time>,
    may_run_ahead: bool,
    may_rewind: bool,
}

impl Application {
    pub(super) fn new(applied: Index) -> Self {
        Self {
            committed: Index(0),
            handed_out: applied,
            applied,
            reading: None,
            failures: 0,
            again_at: None,
            may_run_ahead: true,
            may_rewind: true,
        }
    }

    /// All up to `last` is committed and durable.
    pub(super) fn handle_committed(&mut self, replica: &mut RaftReplica, last: Index) -> Option<Effect> {
        self.committed = last;
        replica.advance_applied(self.applied);
        self.hand_out(replica)
    }

    pub(super) fn allow_running_ahead(&mut self, allows: bool) {
        self.may_run_ahead = allows;
    }

    pub(super) fn may_rewind(&self) -> bool {
        self.may_rewind
    }

    pub(super) fn allow_rewinding(&mut self, allows: bool) {
        self.may_rewind = allows;
    }

    /// Moves the applied index back to `kept`. The later entries must not have changed a database. Returns `false`, and
    /// does nothing, if entries are being applied or rewinding is disallowed.
    pub(super) fn rewind(&mut self, replica: &RaftReplica, kept: Index) -> bool {
        let rewinds = self.may_rewind && self.applied == replica.commit_index();
        if rewinds {
            let last = kept.min(self.applied);
            self.committed = last;
            self.handed_out = last;
            self.applied = last;
        }
        rewinds
    }

    /// Hands out a leader's committed entries that are not yet durable locally. They all belong to its own term, since
    /// a candidate's log is durable. Configurations are excluded, so that a restart always finds the voters that were
    /// applied.
    pub(super) fn run_ahead(&mut self, replica: &mut RaftReplica) -> Option<Effect> {
        let durable = replica.durable_commit_index();
        let mut committed = replica.commit_index();
        if replica.has_bug(SeededBug::UnsyncedLeaderCounts) {
            let last = replica.last_index();
            if replica.is_majority(|id| replica.stored_by(id) >= last) {
                committed = last;
            }
        }
        let is_allowed = self.may_run_ahead && replica.leads() && !replica.configurations().is_pending();
        if !is_allowed || !(durable..committed).contains(&self.handed_out) {
            return None;
        }
        let log = replica.log()?;
        let mut bytes = 0;
        let fits = |index: &Index| {
            bytes = log.shape_at(*index).map_or(usize::MAX, |(_, len)| len.saturating_add(bytes));
            bytes <= AHEAD_BYTES_MAX
        };
        let ahead =
            (durable.0 + 1..=committed.0.min(durable.0 + AHEAD_ENTRIES_MAX)).map(Index).take_while(fits);
        let entries: Vec<Entry> =
            ahead.filter(|index| *index > self.handed_out).map_while(|index| log.entry(index)).collect();
        replica.handle_applied_ahead(entries.last()?);
        self.emit_apply(replica, entries)
    }

    /// The caller has applied everything up to `index`. Returns the new applied index, if it has grown.
    pub(super) fn handle_applied(&mut self, replica: &mut RaftReplica, index: Index) -> Option<Index> {
        debug_assert!(self.applied <= self.handed_out, "only entries that were handed out are applied");
        let index = index.min(self.handed_out);
        if index <= self.applied {
            return None;
        }
        self.applied = index;
        replica.advance_applied(index);
        Some(index)
    }

    /// Hands out the next chunk, if the last one is applied.
    pub(super) fn resume(&mut self, replica: &mut RaftReplica) -> Option<Effect> {
        if self.applied == self.handed_out { self.hand_out(replica) } else { None }
    }

    /// A snapshot that ends at `index` has replaced the databases.
    pub(super) fn handle_installed(&mut self, index: Index) {
        self.handed_out = index;
        self.applied = index;
    }

    /// Handles the result of the read that [`Self::awaits`]. `installing` means that a snapshot is being installed.
    pub(super) fn handle_read(
        &mut self,
        replica: &mut RaftReplica,
        result: Result<Vec<Entry>, LogReadError>,
        installing: bool,
        now: Time,
    ) -> Option<Effect> {
        let first = self.reading.take()?;
        if first != self.handed_out.next() {
            // A snapshot has replaced the entries.
            return self.hand_out(replica);
        }

        // The read ran beside the log writer, and open segments do not name their indexes. So only the log in
        // memory can confirm that these are the committed entries.
        let found = result.and_then(|mut entries| {
            entries.retain(|entry| entry.index <= self.committed);
            let good = !entries.is_empty() && replica.log().is_some_and(|log| log.holds(first, &entries));
            if good { Ok(entries) } else { Err("not those of this log".to_owned().into()) }
        });
        match found {
            Ok(entries) => {
                self.failures = 0;
                return self.emit_apply(replica, entries);
            }
            Err(LogReadError { text, is_transient: true }) => {
                log::warn!("committed entries from {first} on cannot be read yet: {text}");
                self.again_at = Some(now.after(limits::LOG_READ_RETRY));
            }
            // The segments are deleted before the snapshot is reported as installed.
            Err(_) if installing => self.again_at = Some(now.after(limits::LOG_READ_RETRY)),
            Err(_) if self.failures < TRIES => {
                self.failures += 1;
                return self.hand_out(replica);
            }
            // Skipping them would leave this node with other databases than its peers.
            Err(text) => replica.fail(&format!("committed entries from {first} on cannot be read: {text}")),
        }
        None
    }

    /// Repeats a failed read when its pause is over.
    pub(super) fn handle_time(&mut self, replica: &mut RaftReplica, now: Time) -> Option<Effect> {
        self.again_at.take_if(|at| *at <= now)?;
        self.hand_out(replica)
    }

    /// Lets the cache evict payloads that are durable and applied. A follower that receives partial appends may also
    /// evict unapplied ones, because its leader may be unable to commit anything until the follower has them all.
    pub(super) fn pin_payloads(&self, replica: &mut RaftReplica) {
        let applied = self.applied.0;
        let replays = self.reads();
        replica.call("pin", |raw| {
            let log = &raw.raft.raft_log;
            let lags = raw.raft.leader_id != 0 && log.last_term() < raw.raft.term;
            let done = if lags && (log.committed <= applied || replays) {
                log.persisted
            } else {
                applied.min(log.persisted)
            };
            raw.mut_store().pin_after(Index(done));
        });
    }

    pub(super) fn applied(&self) -> Index {
        self.applied
    }

    pub(super) fn handed_out(&self) -> Index {
        self.handed_out
    }

    /// Whether the entries from `first` on are being read to be applied.
    pub(super) fn awaits(&self, first: Index) -> bool {
        self.reading == Some(first)
    }

    /// Whether the next entries to apply come from the disk.
    pub(super) fn reads(&self) -> bool {
        self.reading.is_some() || self.waits()
    }

    /// Whether a failed read is waiting to be retried.
    pub(super) fn waits(&self) -> bool {
        self.again_at.is_some()
    }

    /// Hands out the entries that are in memory, or requests the next chunk from disk.
    fn hand_out(&mut self, replica: &mut RaftReplica) -> Option<Effect> {
        let first = self.handed_out.next();
        let last = self.committed;
        if self.reads() || first > last {
            return None;
        }
        if let Some(last) = replica.log()?.end_of_chunk_on_disk(first, last) {
            self.reading = Some(first);
            return Some(Effect::ReadEntries { first, last });
        }
        let first = if replica.has_bug(SeededBug::SkippedEntry) { first.next().min(last) } else { first };
        let entries = replica.call("apply", |raw| {
            let cached = |index| match raw.store().entry(Index(index)) {
                Some(found) => found,
                None => panic!("committed entry {index}: its payload is not in memory"),
            };
            (first.0..=last.0).map(cached).collect::<Vec<Entry>>()
        })?;
        self.emit_apply(replica, entries)
    }

    fn emit_apply(&mut self, replica: &mut RaftReplica, entries: Vec<Entry>) -> Option<Effect> {
        let mut places = (self.handed_out.next().0..).zip(&entries);
        if let Some((expected, entry)) = places.find(|(expected, entry)| entry.index.0 != *expected) {
            let invariant = "entries are applied once, without gaps";
            let broken = BrokenInvariant::new(invariant, format_args!("entry {expected}"), entry.index);
            replica.fail(&broken.to_string());
            return None;
        }
        self.handed_out = entries.last()?.index;
        for entry in &entries {
            if let Some((_, placed)) = replica.decode_change(entry) {
                replica.configurations_mut().handle_applying(placed);
            }
        }
        Some(Effect::Apply { entries })
    }
}
