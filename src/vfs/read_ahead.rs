//! Loads the pages of a scan into the processor's cache.
//!
//! SQLite reads a lent page row by row, and would wait for memory at each one. Reading it once from start to end overlaps
//! those waits.

const CACHE_LINE_BYTES: usize = 64;

#[derive(Default)]
pub(super) struct ReadAhead {
    /// The offset behind the last page that was lent.
    next: u64,
}

impl ReadAhead {
    /// A lookup needs only a few rows of its pages, so only a page that follows the last one is loaded.
    pub(super) fn handle_fetch(&mut self, offset: u64, page: &[u8]) {
        if offset == std::mem::replace(&mut self.next, offset.saturating_add(page.len() as u64)) {
            std::hint::black_box(page.iter().step_by(CACHE_LINE_BYTES).fold(0, |all, byte| all | byte));
        }
    }
}
