//! Loads the pages of a scan into the processor's cache.
//!
//! SQLite reads a lent page row by row, and would wait for memory at each one. Reading it once from start to end overlaps
//! those waits. That is wasted on `count(*)`, which reads only the header of each page, and executes no instructions
//! between pages.

use std::cell::Cell;

use crate::base::PageNo;

const CACHE_LINE_BYTES: usize = 64;

/// A progress call stands for 1,000 instructions. So this covers a scan with six or more rows in a page.
const PAGES_PER_PROGRESS_CALL: u8 = 32;

thread_local! {
    /// The pages that this thread may load before the next progress call.
    static ALLOWANCE: Cell<u8> = const { Cell::new(0) };
}

/// Renews this thread's read-ahead allowance. It is called at each progress call.
pub fn allow_read_ahead() {
    ALLOWANCE.set(PAGES_PER_PROGRESS_CALL);
}

#[derive(Default)]
pub(super) struct ReadAhead {
    /// The number after that of the last page that was lent.
    next: u32,
}

impl ReadAhead {
    pub(super) fn handle_fetch(&mut self, no: PageNo, page: &[u8]) {
        if self.continues_scan(no) {
            std::hint::black_box(page.iter().step_by(CACHE_LINE_BYTES).fold(0, |all, byte| all | byte));
        }
    }

    /// A lookup needs only a few rows of its pages, so only a page that follows the last one counts.
    fn continues_scan(&mut self, no: PageNo) -> bool {
        no.0 == std::mem::replace(&mut self.next, no.0.saturating_add(1))
            && ALLOWANCE.with(|left| left.replace(left.get().saturating_sub(1))) > 0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_consecutive_pages_are_loaded_and_only_while_sqlite_executes_instructions() {
        let mut ahead = ReadAhead::default();
        allow_read_ahead();
        assert!(!(1..100).rev().any(|no| ahead.continues_scan(PageNo(no))));
        let loaded = (2..1000).filter(|no| ahead.continues_scan(PageNo(*no))).count();
        assert_eq!(loaded, usize::from(PAGES_PER_PROGRESS_CALL));
        allow_read_ahead();
        assert!(ahead.continues_scan(PageNo(1000)));
    }
}
