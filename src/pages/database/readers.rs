//! The readers of a database: which versions they have pinned, and the memory that this takes.

use std::sync::Arc;

use super::Database;
use crate::pages::pins::{Pin, Pinned};
use crate::pages::{View, WriterId};

impl Database {
    /// A place for a connection's pin, to be returned with [`Self::forget_pins_of`].
    pub fn note_pins_of(&self, who: WriterId) -> Pinned {
        self.pins.add(who)
    }

    /// The connection is closed.
    pub fn forget_pins_of(&self, pinned: &Pinned) {
        self.pins.remove(pinned);
    }

    /// The pin of a client that runs SQLite itself, while a version is kept for it.
    pub fn kept_pin(&self, who: WriterId) -> Option<Arc<Pin>> {
        self.pins.keeping(who)
    }

    /// All connections that have pinned a version now, with the version and a number that changes with each new
    /// pin of the connection.
    pub fn pins(&self) -> Vec<(WriterId, u64, u64)> {
        self.pins.seqs()
    }

    /// The connections whose pins keep more than `limit` bytes of replaced pages in memory, together with all
    /// newer pins that count. With the version and the bytes, which are counted only a little beyond the limit. That is a
    /// quarter of the memory budget at most.
    pub fn pins_beyond(
        &self,
        limit: u64,
        counts: &dyn Fn(WriterId, u64) -> bool,
    ) -> Vec<(WriterId, u64, u64)> {
        let page_bytes = u64::from(self.page_size);
        let limit = self.store.get().map_or(limit, |store| limit.min(store.unspilled_bytes_max()));
        let pages = usize::try_from(limit / page_bytes.max(1)).unwrap_or(usize::MAX);
        let held = self.pins.held(&self.pin(View::Committed), pages, counts);
        let bytes = held.into_iter().map(|(who, seq, pages)| (who, seq, pages as u64 * page_bytes));
        bytes.filter(|(.., bytes)| *bytes > limit).collect()
    }
}
