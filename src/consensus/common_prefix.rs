//! Determines whether the common prefix of this log and a diverging leader's log includes all of this node's writes.
//!
//! If it does, the rest of this log is barriers and configurations. They have changed no database, so the node can drop them
//! even if they are committed. An append shows that only if it begins at or before the last write.

use super::history::{has_other_writes, is_write_in_either};
use super::replica::RaftReplica;
use super::seeded_bugs::SeededBug;
use crate::base::{EntryKind, Index};
use crate::codec::peer::{AppendEntries, LogSummary};

/// What one append says about the prefix.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Prefix {
    /// The prefix includes all writes, and extends at least to this entry.
    HasAllWrites(Index),
    LacksWrite,
    /// Undecided. An append that starts right after this entry would decide it.
    Unknown(Index),
}

pub(super) fn find(replica: &RaftReplica, append: &AppendEntries, summary: &LogSummary) -> Prefix {
    let write = last_write(replica);
    let (Some(log), Some(term)) = (replica.log(), replica.term_at(write)) else {
        return Prefix::Unknown(write);
    };

    // The sender cannot have a write that this node made in its present leadership, or one beyond its own
    // term or log.
    let is_own = replica.leads() && term == replica.term();
    if is_own
        || term > append.term
        || write > summary.last_index
        || replica.has_bug(SeededBug::BarriersCountAsWrites)
    {
        return Prefix::LacksWrite;
    }
    // Digests reach back only so far, so a match after the last write does not prove that write.
    if append.prev_index > write {
        return Prefix::Unknown(write);
    }
    if (append.prev_index == write && append.prev_term != term) || has_other_writes(log, append, summary) {
        return Prefix::LacksWrite;
    }

    // Equal terms prove nothing across histories, so the content counts too. A difference before the last
    // write is harmless only if neither entry has data.
    let mut end = append.prev_index;
    for entry in append.entries.iter().take_while(|entry| entry.index.0 <= log.last()) {
        let differs = log.term_at(entry.index).is_some_and(|own| own != entry.term)
            || log.fingerprints().differs_from(entry);
        if differs && entry.index > write {
            break;
        }
        if differs && (entry.index == write || is_write_in_either(log, entry)) {
            return Prefix::LacksWrite;
        }
        end = entry.index;
    }
    if end < write { Prefix::Unknown(write) } else { Prefix::HasAllWrites(end) }
}

/// The last entry that may have changed a database.
pub(super) fn last_write(replica: &RaftReplica) -> Index {
    last_write_up_to(replica, replica.last_index())
}

/// Like `last_write`, but only among the entries up to `end`.
pub(super) fn last_write_up_to(replica: &RaftReplica, end: Index) -> Index {
    last_before(replica, end, &[EntryKind::Barrier, EntryKind::Change])
}

/// The last entry before the barriers with which the log ends.
pub(super) fn last_before_barriers(replica: &RaftReplica) -> Index {
    last_before(replica, replica.last_index(), &[EntryKind::Barrier])
}

/// Searches backwards from `end` for an entry whose kind is not `skipped`. It stops at entry 1 and at the snapshot,
/// which cannot be dropped.
fn last_before(replica: &RaftReplica, end: Index, skipped: &[EntryKind]) -> Index {
    let mut index = end;
    let Some(log) = replica.log() else { return index };
    let covered = log.snapshot_meta().map_or(Index(1), |meta| meta.index);
    while index > covered && log.shape_at(index).is_some_and(|(kind, _)| skipped.contains(&kind)) {
        index = index.prev();
    }
    index
}
