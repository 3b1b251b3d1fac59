//! The log's state for sending to peers while this node leads. It stands here because raft-rs reads the log
//! here. It belongs to one leadership: the next begins with an empty one ([`LogView::begin_supply`]).

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;

use raft::GetEntriesContext;

use super::LogView;
use crate::base::{Entry, Index, NodeId, Time};

#[derive(Debug, Default)]
pub(super) struct Supply {
    /// An append must not end before this entry: the first of the leader's term while a C node lacks it, else 0.
    pub(super) append_floor: u64,
    /// Entries that appends need and that are not in memory.
    pub(super) wanted: RefCell<Vec<Wanted>>,
    /// Entries read from disk for appends that are about to be made.
    pub(super) fetched: BTreeMap<u64, Vec<Entry>>,
    /// The entry that a peer needs next, if it cannot be sent and the snapshot does not cover it.
    pub(super) uncovered: Cell<Option<u64>>,
    /// Entries up to here are sent even if the snapshot is far smaller.
    pub(super) replayed_to: u64,
    /// Entries up to here could not be read from disk.
    unreadable_to: u64,
    /// Entries up to here found no memory, descriptor or thread, and are read again from this time on.
    short_to: Option<(u64, Time)>,
    /// Peers that get no snapshot for now.
    pauses: BTreeMap<NodeId, SnapshotPause>,
    /// The pauses of earlier leaderships, where a test has seeded the bug that they last.
    #[cfg(test)]
    outlived: std::collections::BTreeSet<NodeId>,
}

/// Entries that raft-rs would send and that are on disk only.
#[derive(Debug)]
pub(in crate::consensus) struct Wanted {
    pub(in crate::consensus) first: Index,
    pub(in crate::consensus) last: Index,
    /// raft-rs's context: it is passed back when the entries are read.
    pub(in crate::consensus) context: GetEntriesContext,
}

/// A pause after a snapshot that did not arrive.
#[derive(Clone, Copy, Debug)]
pub(in crate::consensus) struct SnapshotPause {
    pub(in crate::consensus) until: Time,
    /// The snapshot or entries could not be read here: another snapshot may go at once.
    pub(in crate::consensus) unreadable: bool,
}

impl LogView {
    /// Starts a new leadership, or ends one.
    pub(in crate::consensus) fn begin_supply(&mut self) {
        self.supply = Supply::default();
    }

    /// The same with a seeded bug: pauses of the last leadership never end.
    #[cfg(test)]
    pub(in crate::consensus) fn begin_supply_wrongly(&mut self) {
        let mut outlived = std::mem::take(&mut self.supply.outlived);
        outlived.extend(self.supply.pauses.keys());
        self.begin_supply();
        self.supply.outlived = outlived;
    }

    /// From now on no append ends before this entry.
    pub(in crate::consensus) fn set_append_floor(&mut self, floor: Index) {
        self.supply.append_floor = floor.0;
    }

    /// Entries up to `last` cannot be read: for good, or until this time. Peers that need them get a snapshot.
    pub(in crate::consensus) fn note_unreadable(&mut self, last: Index, until: Option<Time>) {
        match until {
            Some(until) => self.supply.short_to = self.supply.short_to.max(Some((last.0, until))),
            None => self.supply.unreadable_to = self.supply.unreadable_to.max(last.0),
        }
    }

    /// There may be memory, descriptors and threads again.
    pub(in crate::consensus) fn end_shortage(&mut self, now: Time) {
        self.supply.short_to.take_if(|(_, until)| *until <= now);
    }

    /// Whether this entry can be read, as far as is known.
    pub(super) fn is_readable(&self, index: u64) -> bool {
        index > self.supply.unreadable_to && self.supply.short_to.is_none_or(|(last, _)| index > last)
    }

    /// Returns the entries that appends needed since the last call.
    pub(in crate::consensus) fn take_wanted(&mut self) -> Vec<Wanted> {
        std::mem::take(self.supply.wanted.get_mut())
    }

    /// Returns an entry that a peer needed since the last call, and that cannot be sent. Only a snapshot that
    /// covers it would help, and there is none.
    pub(in crate::consensus) fn take_uncovered(&self) -> Option<Index> {
        self.supply.uncovered.take().map(Index)
    }

    /// Pauses snapshots for this peer.
    pub(in crate::consensus) fn begin_pause(&mut self, peer: NodeId, pause: SnapshotPause) {
        self.supply.pauses.insert(peer, pause);
    }

    /// Ends the pauses for which `ends` returns true.
    pub(in crate::consensus) fn end_pauses(&mut self, ends: impl Fn(NodeId, SnapshotPause) -> bool) {
        self.supply.pauses.retain(|peer, pause| !ends(*peer, *pause));
    }

    pub(super) fn pauses(&self, peer: NodeId) -> bool {
        #[cfg(test)]
        if self.supply.outlived.contains(&peer) {
            return true;
        }
        self.supply.pauses.contains_key(&peer) || self.withholds_snapshot()
    }
}
