//! Read set: the pages that a connection's current statement has read.
//!
//! While SQLite fetches pages in place, it asks the file for each page that it needs, cached or not. Otherwise its cache
//! hides some reads, and the set is incomplete.

use crate::base::PageNo;
use crate::base::limits::READ_PAGES_MAX;

/// The pages that were read.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ReadSet {
    pages: Vec<PageNo>,
    is_incomplete: bool,
}

impl ReadSet {
    pub(super) fn insert(&mut self, no: PageNo) {
        // Page 1 has a check of its own, since each commit changes its header.
        if no == PageNo(1) || self.pages.len() > 2 * READ_PAGES_MAX || self.pages.last() == Some(&no) {
            return;
        }
        self.pages.push(no);
        if self.pages.len() == 2 * READ_PAGES_MAX {
            self.compact();
            if self.is_too_large() {
                // Make the list longer than any compacted one, which stops further additions and compactions.
                self.pages.resize(2 * READ_PAGES_MAX + 1, no);
            }
        }
    }

    /// Removes duplicates.
    pub(super) fn compact(&mut self) {
        if self.pages.len() <= 2 * READ_PAGES_MAX {
            self.pages.sort_unstable();
            self.pages.dedup();
        }
    }

    /// Records that the statement's result depends on more than the pages in this set.
    pub fn mark_incomplete(&mut self) {
        self.is_incomplete = true;
    }

    /// Whether more than [`READ_PAGES_MAX`] pages were read.
    pub fn is_too_large(&self) -> bool {
        self.pages.len() > READ_PAGES_MAX
    }

    /// The pages besides page 1, if the result depends on no others.
    pub fn complete(&self) -> Option<&[PageNo]> {
        (!self.is_incomplete && !self.is_too_large()).then_some(&self.pages)
    }

    /// The memory that the set takes.
    pub fn bytes(&self) -> usize {
        self.pages.capacity() * size_of::<PageNo>()
    }
}
