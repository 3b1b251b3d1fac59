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
    replayed_to: u64,
    /// Entries up to here could not be read from disk.
    unreadable_to: u64,
    /// Entries up to here found no memory, descriptor or thread, and are read again from this time on.
    retry_to: Option<(u64, Time)>,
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
            Some(until) => self.supply.retry_to = self.supply.retry_to.max(Some((last.0, until))),
            None => self.supply.unreadable_to = self.supply.unreadable_to.max(last.0),
        }
    }

    /// There may be memory, descriptors and threads again.
    pub(in crate::consensus) fn end_shortage(&mut self, now: Time) {
        self.supply.retry_to.take_if(|(_, until)| *until <= now);
    }

    /// Whether this entry can be read, as far as is known.
    pub(super) fn is_readable(&self, index: u64) -> bool {
        index > self.supply.unreadable_to && self.supply.retry_to.is_none_or(|(last, _)| index > last)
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

/// So many bytes of entries are sent, however small the snapshot is that covers them.
const REPLAYED_BYTES_MIN: u64 = 16 << 20;

/// A snapshot replaces entries that are more than so many times as large.
const SNAPSHOT_GAIN_MIN: u64 = 2;

/// Catch-up: whether a peer that lags gets entries or the snapshot.
///
/// The log that stays for feeds can be thousands of times as large as the databases. Commits may wait for the peer, and a
/// C node holds its whole backlog in memory. But a snapshot ends the peer's own log, so it has to be far smaller.
#[derive(Debug, Default)]
pub(super) struct CatchUp {
    /// A peer that lacks this entry gets the snapshot.
    snapshot_to: u64,
    /// The snapshot, and the entries up to this one, may be wrong in spite of their checksums.
    withheld_to: Option<Index>,
    /// Another limit for the bytes of an append.
    #[cfg(test)]
    pub(super) append_bytes: Option<u64>,
}

impl LogView {
    /// The newest snapshot has so many bytes. A peer that has just had a snapshot gets the entries from `awaited` on.
    pub(in crate::consensus) fn weigh_snapshot(&mut self, bytes: u64, awaited: Option<Index>) {
        let mut left = bytes.saturating_mul(SNAPSHOT_GAIN_MIN).max(REPLAYED_BYTES_MIN);
        let mut index = self.snapshot_meta().map_or(Index(0), |meta| meta.index);
        while let Some(rest) = self.shape_at(index).and_then(|(_, len)| left.checked_sub(len as u64)) {
            index = index.prev();
            left = rest;
        }
        self.catch_up.snapshot_to = awaited.map_or(index, |first| index.min(first.prev())).0;
    }

    /// Snapshots do not arrive: in this leadership, peers get the entries that the log has now.
    pub(in crate::consensus) fn prefer_entries(&mut self) {
        self.supply.replayed_to = self.last();
    }

    /// Sends no snapshot, and no entry up to `last`; with `None`, all again.
    pub(in crate::consensus) fn withhold(&mut self, last: Option<Index>) {
        self.catch_up.withheld_to = last;
    }

    fn withholds_snapshot(&self) -> bool {
        self.catch_up.withheld_to.is_some()
    }

    /// Whether a peer that needs this entry next gets it.
    pub(super) fn replays(&self, index: u64) -> bool {
        match self.catch_up.withheld_to {
            Some(last) => index > last.0,
            None => index > self.catch_up.snapshot_to || index <= self.supply.replayed_to,
        }
    }
}
