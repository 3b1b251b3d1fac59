//! The log's state for replication to peers. It is part of the log because raft-rs consults it through `Storage`.
//! [`Supply`] belongs to one leadership, and [`LogView::begin_supply`] resets it for the next.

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
    /// Reading the entries up to this index failed for lack of memory, descriptors or threads, and is retried at this
    /// time.
    retry_to: Option<(u64, Time)>,
    /// Peers that get no snapshot for now.
    pauses: BTreeMap<NodeId, SnapshotPause>,
    /// The pauses of earlier leaderships, kept only if a test injects that bug.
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
    /// The failure was a local read error, so a newer snapshot may be sent at once.
    pub(in crate::consensus) unreadable: bool,
}

impl LogView {
    /// Resets the replication state when a leadership begins or ends.
    pub(in crate::consensus) fn begin_supply(&mut self) {
        self.supply = Supply::default();
    }

    /// Like `begin_supply`, with a seeded bug: pauses of the last leadership never end.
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

    /// Entries up to `last` cannot be read: permanently, or until this time. Peers that need them get a snapshot.
    pub(in crate::consensus) fn note_unreadable(&mut self, last: Index, until: Option<Time>) {
        match until {
            Some(until) => self.supply.retry_to = self.supply.retry_to.max(Some((last.0, until))),
            None => self.supply.unreadable_to = self.supply.unreadable_to.max(last.0),
        }
    }

    /// Allows reads that failed for lack of resources again, once their retry time has come.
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

/// Up to this many bytes of entries are always sent, however small the snapshot that covers them.
const REPLAYED_BYTES_MIN: u64 = 16 << 20;

/// A snapshot is preferred if the entries are more than this many times its size.
const SNAPSHOT_GAIN_MIN: u64 = 2;

/// Decides whether a lagging peer gets entries or the snapshot. It outlives leaderships.
///
/// The log retained for change feeds can be thousands of times larger than the databases. Sending it is costly: commits
/// may wait for the peer, and a C node holds its whole backlog in memory. But a snapshot discards the peer's own log,
/// so it is chosen only if it is much smaller.
#[derive(Debug, Default)]
pub(super) struct CatchUp {
    /// A peer that lacks this entry gets the snapshot.
    snapshot_to: u64,
    /// The snapshot, and the entries up to this one, may be wrong in spite of their checksums.
    withheld_to: Option<Index>,
    /// Overrides the size limit of an append.
    #[cfg(test)]
    pub(super) append_bytes: Option<u64>,
}

impl LogView {
    /// Computes how far a peer may lag before it gets the newest snapshot, whose size is `bytes`. Entries from
    /// `awaited` on are always sent, because a peer that has just received a snapshot needs them.
    pub(in crate::consensus) fn set_snapshot_size(&mut self, bytes: u64, awaited: Option<Index>) {
        let mut left = bytes.saturating_mul(SNAPSHOT_GAIN_MIN).max(REPLAYED_BYTES_MIN);
        let mut index = self.snapshot_meta().map_or(Index(0), |meta| meta.index);
        while let Some(rest) = self.shape_at(index).and_then(|(_, len)| left.checked_sub(len as u64)) {
            index = index.prev();
            left = rest;
        }
        self.catch_up.snapshot_to = awaited.map_or(index, |first| index.min(first.prev())).0;
    }

    /// After repeated snapshot failures: for the rest of this leadership, send the existing entries instead.
    pub(in crate::consensus) fn prefer_entries(&mut self) {
        self.supply.replayed_to = self.last();
    }

    /// Stops sending snapshots and entries up to `last`. `None` lifts the ban.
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
