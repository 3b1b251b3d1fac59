//! The part of a memory budget that is for SQLite's own caches, which only writers fill.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use super::{MemoryBudget, PageStore};
use crate::base::limits::WRITER_CACHE_BYTES;

impl MemoryBudget {
    /// What the caches of all writers may keep between their requests: a sixteenth, and enough for eight of them.
    pub(super) fn writer_cache_bytes(self) -> usize {
        (self.bytes / 16).min(8 * WRITER_CACHE_BYTES)
    }
}

/// One connection's use of that part.
#[derive(Debug)]
pub struct CacheShare {
    store: Arc<PageStore>,
    bytes: usize,
}

impl CacheShare {
    pub(in crate::pages) fn new(store: Arc<PageStore>) -> Self {
        Self { store, bytes: 0 }
    }

    /// The size for the connection's cache. Two full ones fit.
    pub fn cache_bytes(&self) -> usize {
        (self.store.budget.writer_cache_bytes() / 2).min(WRITER_CACHE_BYTES)
    }

    /// Asks to keep so many bytes, in place of those so far. `false`: they do not fit, and none are counted.
    pub fn keep(&mut self, bytes: usize) -> bool {
        if bytes == self.bytes {
            return true;
        }
        let used = &self.store.writer_caches;
        let limit = self.store.budget.writer_cache_bytes();
        used.fetch_sub(self.bytes, Ordering::Relaxed);
        let add = |others: usize| others.checked_add(bytes).filter(|sum| *sum <= limit);
        let fits = used.fetch_update(Ordering::Relaxed, Ordering::Relaxed, add).is_ok();
        self.bytes = if fits { bytes } else { 0 };
        fits
    }
}

impl Drop for CacheShare {
    fn drop(&mut self) {
        self.keep(0);
    }
}
