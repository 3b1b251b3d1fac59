//! The cache of recent payloads. The log decides which of them may be evicted.

use std::collections::VecDeque;

use crate::base::Payload;

/// Larger payloads are dropped on a background thread.
const LARGE_PAYLOAD_BYTES: usize = 4 << 20;

/// The payloads of an unbroken tail of the log, oldest first.
#[derive(Debug, Default)]
pub(super) struct PayloadCache {
    payloads: VecDeque<Payload>,
    bytes: usize,
    bytes_max: usize,
    /// Payloads that are not needed any more, and take long to free.
    garbage: Vec<Payload>,
}

impl PayloadCache {
    pub(super) fn new(bytes_max: usize) -> Self {
        Self { bytes_max, ..Self::default() }
    }

    #[cfg(test)]
    pub(super) fn set_bytes_max(&mut self, bytes_max: usize) {
        self.bytes_max = bytes_max;
    }

    pub(super) fn len(&self) -> usize {
        self.payloads.len()
    }

    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    pub(super) fn is_too_large(&self) -> bool {
        self.bytes > self.bytes_max
    }

    pub(super) fn get(&self, place: usize) -> Option<&Payload> {
        self.payloads.get(place)
    }

    pub(super) fn push(&mut self, payload: Payload) {
        self.bytes += payload.len();
        self.payloads.push_back(payload);
    }

    pub(super) fn drop_first(&mut self) {
        if let Some(payload) = self.payloads.pop_front() {
            self.discard(payload);
        }
    }

    pub(super) fn drop_last(&mut self) {
        if let Some(payload) = self.payloads.pop_back() {
            self.discard(payload);
        }
    }

    pub(super) fn clear(&mut self) {
        std::mem::take(&mut self.payloads).into_iter().for_each(|payload| self.discard(payload));
    }

    /// Drops the payloads up to the last one that is on disk only. After a start only the newest are in memory.
    pub(super) fn drop_what_is_on_disk(&mut self) {
        let gone =
            self.payloads.iter().rposition(|payload| !payload.is_in_memory()).map_or(0, |last| last + 1);
        self.bytes -= self.payloads.drain(..gone).map(|payload| payload.len()).sum::<usize>();
    }

    pub(super) fn has_garbage(&self) -> bool {
        !self.garbage.is_empty()
    }

    pub(super) fn take_garbage(&mut self) -> Vec<Payload> {
        std::mem::take(&mut self.garbage)
    }

    /// Drops a small payload. A large one is left for [`Self::take_garbage`], since freeing it visits every page.
    fn discard(&mut self, payload: Payload) {
        self.bytes -= payload.len();
        if payload.len() > LARGE_PAYLOAD_BYTES {
            self.garbage.push(payload);
        }
    }
}
