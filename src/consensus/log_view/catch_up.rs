//! Catch-up: whether a peer that lags gets entries or the snapshot.
//!
//! The log that stays for feeds can be thousands of times as large as the databases. Commits may wait for the peer, and a
//! C node holds its whole backlog in memory. But a snapshot ends the peer's own log, so it has to be far smaller.

use super::LogView;
use crate::base::Index;

/// So many bytes of entries are sent, however small the snapshot is that covers them.
const REPLAYED_BYTES_MIN: u64 = 16 << 20;

/// A snapshot replaces entries that are more than so many times as large.
const SNAPSHOT_GAIN_MIN: u64 = 2;

/// Entries that the log has, but does not send. Outlives leaderships.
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

    pub(super) fn withholds_snapshot(&self) -> bool {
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
