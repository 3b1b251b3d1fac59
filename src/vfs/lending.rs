//! The pages that SQLite reads in place, and what keeps them alive.

use std::sync::Arc;

use super::read_ahead::ReadAhead;
use crate::base::PageNo;
use crate::pages::{Page, PageRef, Version};

#[derive(Default)]
pub(super) struct Lending {
    /// [`Version::lends_pages`] of the pinned version, from the first fetch on.
    is_allowed: Option<bool>,
    /// The number of pages that SQLite has fetched and not yet returned.
    lent: usize,
    /// Lent pages that no version holds.
    borrowed: Vec<Page>,
    /// Versions pinned before a commit, while pages of them may still be lent.
    kept: Vec<Arc<Version>>,
    read_ahead: ReadAhead,
}

impl Lending {
    /// Lends a page of the pinned version, unless SQLite must copy it.
    pub(super) fn lend<'a>(&'a mut self, pin: &'a Version, no: PageNo) -> Option<&'a [u8]> {
        if !*self.is_allowed.get_or_insert_with(|| pin.lends_pages()) {
            return None;
        }
        let page = match pin.lendable(no)? {
            PageRef::Held(page) => page,
            PageRef::Read(page) => {
                self.borrowed.push(page);
                self.borrowed.last()?
            }
        };
        self.lent += 1;
        self.read_ahead.handle_fetch(no, page.as_slice());
        Some(page.as_slice())
    }

    /// Takes a page back, by its address in memory.
    pub(super) fn take_back(&mut self, address: usize) {
        self.lent = self.lent.saturating_sub(1);
        let is_it = |page: &Page| page.as_slice().as_ptr().addr() == address;
        if let Some(at) = self.borrowed.iter().rposition(is_it) {
            self.borrowed.swap_remove(at);
        }
    }

    /// Keeps lent pages alive when a commit is about to replace the pinned version.
    pub(super) fn handle_commit(&mut self, pin: &Arc<Version>) {
        self.is_allowed = None;
        if self.lent > 0 {
            self.kept.push(Arc::clone(pin));
        }
    }
}
