//! Commit ids: which transactions of clients that run SQLite themselves are committed. A client whose response
//! was lost asks for its commit by its id.
//!
//! Invariant: an id that was reported as lost is never committed afterwards.

use std::collections::{BTreeSet, VecDeque};

use crate::base::{CommitId, Index, VersionSeq};

/// Ids kept for one database; older ones are forgotten.
const IDS_MAX: usize = 65_536;

/// The outcome of a commit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CommitOutcome {
    Committed,
    /// The commit has created this version, which is not committed yet.
    UnderWay(VersionSeq),
    /// It is not committed and never will be.
    Lost,
    /// Its entry may be among those that this node knows only from a snapshot.
    Unknown,
}

/// A set of ids that forgets the oldest ones.
#[derive(Debug, Default)]
struct Ids {
    /// The IDs, oldest first, each with the index of its log entry.
    order: VecDeque<(CommitId, Index)>,
    set: BTreeSet<CommitId>,
}

impl Ids {
    /// Adds an ID. If that evicts the oldest one, returns the index of that one's log entry.
    fn insert(&mut self, id: CommitId, entry: Index) -> Option<Index> {
        if !self.set.insert(id) {
            return None;
        }
        self.order.push_back((id, entry));
        if self.set.len() <= IDS_MAX {
            return None;
        }
        let (oldest, entry) = self.order.pop_front()?;
        self.set.remove(&oldest);
        Some(entry)
    }
}

/// Ids of one database.
#[derive(Debug, Default)]
pub(super) struct CommitIds {
    committed: Ids,
    lost: Ids,
    /// All IDs in log entries after this index are known.
    known_from: Index,
    /// The last log entry that may have changed the database: after a snapshot, that of the snapshot.
    entry: Index,
}

impl CommitIds {
    /// Records that a log entry which changes the database is committed.
    pub(super) fn note_entry(&mut self, entry: Index) {
        self.entry = entry;
    }

    pub(super) fn note_committed(&mut self, ids: impl IntoIterator<Item = CommitId>) {
        for id in ids {
            let forgotten = self.committed.insert(id, self.entry);
            self.known_from = self.known_from.max(forgotten.unwrap_or_default());
        }
    }

    /// Records that the database was restored from a snapshot at this entry.
    pub(super) fn note_snapshot(&mut self, entry: Index) {
        self.known_from = self.known_from.max(entry);
        self.entry = entry;
    }

    pub(super) fn entry(&self) -> Index {
        self.entry
    }

    pub(super) fn is_lost(&self, id: CommitId) -> bool {
        self.lost.set.contains(&id)
    }

    /// The outcome of a commit that is not in flight. `entry` is the index of a log entry that precedes it.
    pub(super) fn outcome(&mut self, id: CommitId, entry: Index) -> CommitOutcome {
        if self.committed.set.contains(&id) {
            return CommitOutcome::Committed;
        }
        if self.known_from > entry {
            return CommitOutcome::Unknown;
        }
        // The request may still arrive on the client's old connection.
        let _forgotten = self.lost.insert(id, entry);
        CommitOutcome::Lost
    }
}

#[cfg(test)]
mod tests {
    use super::{CommitIds, CommitOutcome, IDS_MAX};
    use crate::base::{CommitId, Index};

    fn id(number: usize) -> CommitId {
        (number as u128).to_le_bytes()
    }

    #[test]
    fn what_was_called_lost_stays_lost_and_what_was_forgotten_is_unknown() {
        let mut ids = CommitIds::default();
        assert_eq!(ids.outcome(id(1), Index(0)), CommitOutcome::Lost);
        assert!(ids.is_lost(id(1)) && !ids.is_lost(id(2)));
        for number in 0..=IDS_MAX {
            ids.note_entry(Index(10 + number as u64));
            ids.note_committed([id(1000 + number)]);
        }
        assert_eq!(ids.outcome(id(1000 + IDS_MAX), Index(0)), CommitOutcome::Committed);
        assert_eq!(ids.outcome(id(1000), Index(9)), CommitOutcome::Unknown, "the oldest one is forgotten");
        assert_eq!(ids.outcome(id(2), Index(10)), CommitOutcome::Lost);
        ids.note_snapshot(Index(1 << 40));
        assert_eq!(
            (ids.outcome(id(3), Index(1 << 39)), ids.entry()),
            (CommitOutcome::Unknown, Index(1 << 40))
        );
        assert_eq!(ids.outcome(id(1000 + IDS_MAX), Index(0)), CommitOutcome::Committed);
    }

    #[test]
    fn asking_again_for_a_lost_commit_takes_no_more_memory() {
        let mut ids = CommitIds::default();
        assert!((0..100).all(|_| ids.outcome(id(1), Index(0)) == CommitOutcome::Lost));
        assert_eq!(ids.lost.order.len(), 1);
    }
}
