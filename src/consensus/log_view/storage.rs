//! raft-rs's `Storage` trait for the log.

use raft::eraftpb::{Entry as RaftEntry, Snapshot};
use raft::{Error, GetEntriesContext, RaftState, Storage, StorageError};

use super::{LogView, handle};
use crate::base::{Index, NodeId, Term};

impl Storage for LogView {
    fn initial_state(&self) -> raft::Result<RaftState> {
        Ok(self.initial.clone())
    }

    /// Returns all requested entries, ignoring `max_size`. The exception is a request for an append, which may end
    /// anywhere from the append floor on, and whose missing payloads are requested from disk.
    fn entries(
        &self,
        low: u64,
        high: u64,
        _max_size: impl Into<Option<u64>>,
        context: GetEntriesContext,
    ) -> raft::Result<Vec<RaftEntry>> {
        if low < self.first() {
            return Err(Error::Store(StorageError::Compacted));
        }
        let high = if context.can_async() {
            self.prepare_append(low, high, context).map_err(Error::Store)?
        } else {
            high
        };
        let mut found = Vec::new();
        for index in low..high {
            let place = usize::try_from(index - self.first()).unwrap_or(usize::MAX);
            let (Some(shape), Some(term)) = (self.shapes.get(place), self.term_at(Index(index))) else {
                return Err(Error::Store(StorageError::Unavailable));
            };
            let (context, data) = handle(shape.kind(), shape.len());
            found.push(RaftEntry { index, term: term.0, context, data, ..RaftEntry::default() });
        }
        Ok(found)
    }

    fn term(&self, index: u64) -> raft::Result<u64> {
        match self.term_at(Index(index)) {
            Some(Term(term)) => Ok(term),
            None if index < self.before.0 => Err(Error::Store(StorageError::Compacted)),
            None => Err(Error::Store(StorageError::Unavailable)),
        }
    }

    fn first_index(&self) -> raft::Result<u64> {
        Ok(self.first())
    }

    fn last_index(&self) -> raft::Result<u64> {
        Ok(self.last())
    }

    fn snapshot(&self, covering: u64, to: u64) -> raft::Result<Snapshot> {
        if covering > self.snapshot_meta().map_or(0, |meta| meta.index.0) {
            self.supply.uncovered.set(self.supply.uncovered.get().max(Some(covering)));
            return Err(Error::Store(StorageError::SnapshotTemporarilyUnavailable));
        }
        let (meta, conf_state) = match &self.snapshot {
            Some(snapshot) if !self.pauses(NodeId(to)) => snapshot,
            _ => return Err(Error::Store(StorageError::SnapshotTemporarilyUnavailable)),
        };
        let mut snapshot = Snapshot::default();
        let metadata = snapshot.mut_metadata();
        metadata.index = meta.index.0;
        metadata.term = meta.term.0;
        metadata.set_conf_state(conf_state.clone());
        Ok(snapshot)
    }
}
