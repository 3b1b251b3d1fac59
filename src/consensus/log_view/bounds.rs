//! Bounds of the log: how much stays in memory, and how much one append carries.

use super::{LARGE_PAYLOAD_BYTES, LogView};
use crate::base::{Index, Payload, limits};

impl LogView {
    /// Sets other bounds of the cache and of appends.
    #[cfg(test)]
    pub(in crate::consensus) fn bound(&mut self, cached_bytes_max: usize, append_bytes: u64) {
        (self.cached_bytes_max, self.append_bytes) = (cached_bytes_max, Some(append_bytes));
        self.evict();
    }

    /// Bytes of payload after which an append ends.
    pub(super) fn append_bytes(&self) -> u64 {
        #[cfg(test)]
        if let Some(bytes) = self.append_bytes {
            return bytes;
        }
        limits::APPEND_BYTES
    }

    /// Bytes on their way to one peer above which no more are read from disk for it: as many appends with any bounds.
    pub(in crate::consensus) fn bytes_in_flight_max(&self) -> u64 {
        limits::APPEND_BYTES_IN_FLIGHT / limits::APPEND_BYTES * self.append_bytes()
    }

    /// Acts as if the bound of the cache were zero.
    #[cfg(test)]
    pub(in crate::consensus) fn forget_payloads(&mut self) {
        self.payloads.clear();
        self.cached_bytes = 0;
    }

    /// Drops cached payloads that are on disk. After a start only the last ones are in memory; those before
    /// them are no part of the cache.
    pub(super) fn drop_what_is_on_disk(&mut self) {
        let gone = self.payloads.iter().rposition(|payload| !payload.is_here()).map_or(0, |last| last + 1);
        self.cached_bytes -= self.payloads.drain(..gone).map(|payload| payload.len()).sum::<usize>();
    }

    /// The end of the chunk to read from disk, if `first` is not in memory. It ends with enough bytes, at
    /// `last`, or where the cache begins.
    pub(in crate::consensus) fn piece_on_disk(&self, first: Index, last: Index) -> Option<Index> {
        let end = last.0.min(self.first_cached().saturating_sub(1));
        let skipped = usize::try_from(first.0.checked_sub(self.first())?).ok()?;
        let (mut bytes, mut piece) = (0, None);
        for (index, shape) in (first.0..=end).zip(self.shapes.iter().skip(skipped)) {
            bytes += shape.len();
            if piece.is_some() && bytes > self.append_bytes() {
                break;
            }
            piece = Some(Index(index));
        }
        piece
    }

    pub(super) fn evict(&mut self) {
        while self.cached_bytes > self.cached_bytes_max && self.first_cached() <= self.pinned_after {
            let Some(payload) = self.payloads.pop_front() else { return };
            self.discard(payload);
        }
    }

    /// Drops a small payload. A large one stays for [`LogView::take_garbage`], since its pages are checked one
    /// by one.
    pub(super) fn discard(&mut self, payload: Payload) {
        self.cached_bytes = self.cached_bytes.saturating_sub(payload.len());
        if payload.len() > LARGE_PAYLOAD_BYTES {
            self.garbage.push(payload);
        }
    }

    pub(in crate::consensus) fn has_garbage(&self) -> bool {
        !self.garbage.is_empty()
    }

    /// Payloads to drop on a background thread.
    pub(in crate::consensus) fn take_garbage(&mut self) -> Vec<Payload> {
        std::mem::take(&mut self.garbage)
    }
}
