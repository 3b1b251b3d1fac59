//! Bounds of the log: how much stays in memory, and how much one append carries.

use super::LogView;
use crate::base::{EntryKind, Index, Payload, limits};

impl LogView {
    /// Overrides the size limits of the cache and of appends.
    #[cfg(test)]
    pub(in crate::consensus) fn bound(&mut self, cached_bytes_max: usize, append_bytes: u64) {
        self.cache.set_bytes_max(cached_bytes_max);
        self.catch_up.append_bytes = Some(append_bytes);
        self.evict();
    }

    /// Bytes of payload after which an append ends.
    pub(super) fn append_bytes(&self) -> u64 {
        #[cfg(test)]
        if let Some(bytes) = self.catch_up.append_bytes {
            return bytes;
        }
        limits::APPEND_BYTES
    }

    /// Bytes in flight to one peer, above which no more are read from disk for it. It scales with the size of appends.
    pub(in crate::consensus) fn bytes_in_flight_max(&self) -> u64 {
        limits::APPEND_BYTES_IN_FLIGHT / limits::APPEND_BYTES * self.append_bytes()
    }

    /// Acts as if the bound of the cache were zero.
    #[cfg(test)]
    pub(in crate::consensus) fn forget_payloads(&mut self) {
        self.cache.clear();
    }

    /// The kind and the payload's length of an entry.
    pub(in crate::consensus) fn shape_at(&self, index: Index) -> Option<(EntryKind, usize)> {
        let shape = self.shapes.get(usize::try_from(index.0.checked_sub(self.first())?).ok()?)?;
        Some((shape.kind(), usize::try_from(shape.len()).ok()?))
    }

    /// The end of the chunk to read from disk, if `first` is not in memory. It ends with enough bytes, at
    /// `last`, or where the cache begins.
    pub(in crate::consensus) fn end_of_chunk_on_disk(&self, first: Index, last: Index) -> Option<Index> {
        let end = last.0.min(self.first_cached().saturating_sub(1));
        let skipped = usize::try_from(first.0.checked_sub(self.first())?).ok()?;
        let mut bytes = 0;
        let mut piece = None;
        for (index, shape) in (first.0..=end).zip(self.shapes.iter().skip(skipped)) {
            bytes += shape.len();
            if piece.is_some() && bytes > self.append_bytes() {
                break;
            }
            piece = Some(Index(index));
        }
        piece
    }

    /// Drops all payloads that can be read from the disk instead.
    pub(in crate::consensus) fn evict_all(&mut self) {
        while self.first_cached() <= self.pinned_after.min(self.last()) {
            self.cache.drop_first();
        }
    }

    pub(super) fn evict(&mut self) {
        while self.cache.is_too_large() && self.first_cached() <= self.pinned_after {
            self.cache.drop_first();
        }
    }

    pub(in crate::consensus) fn has_garbage(&self) -> bool {
        self.cache.has_garbage()
    }

    /// Payloads to drop on a background thread.
    pub(in crate::consensus) fn take_garbage(&mut self) -> Vec<Payload> {
        self.cache.take_garbage()
    }
}
