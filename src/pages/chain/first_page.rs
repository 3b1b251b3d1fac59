//! Whether page 1 may be evicted. Invariant: while it is in use, each version of the chain holds it.

use super::Chain;
use crate::base::{PageAddress, PageNo};
use crate::pages::Page;

/// Tracks the users that need page 1 in memory.
#[derive(Default)]
pub(in crate::pages) struct FirstPage {
    is_evictable: bool,
    users: u32,
    /// The image that was read back for the users, and its address. A version that was built meanwhile may still have
    /// only that address.
    read: Option<(PageAddress, Page)>,
}

impl FirstPage {
    pub(in crate::pages) fn allow_eviction(&mut self) {
        self.is_evictable = true;
    }

    pub(in crate::pages) fn begin_use(&mut self) {
        self.users += 1;
    }

    pub(in crate::pages) fn end_use(&mut self) {
        self.users -= 1;
        if self.users == 0 {
            self.read = None;
        }
    }

    pub(in crate::pages) fn note_read(&mut self, address: PageAddress, page: Page) {
        self.read = Some((address, page));
    }
}

impl Chain {
    pub(in crate::pages) fn first_page(&mut self) -> &mut FirstPage {
        &mut self.first_page
    }

    /// Whether page 1 may be evicted. It stays in memory for an empty or deleted database, since it distinguishes the
    /// two.
    pub(in crate::pages) fn is_idle(&self) -> bool {
        let FirstPage { is_evictable, users, .. } = self.first_page;
        is_evictable && users == 0 && self.records.is_empty() && self.committed.n_pages > 1
    }

    /// Puts page 1 back into the committed version, if that has the address of the one that was read.
    pub(in crate::pages) fn restore_first_page(&mut self) {
        if let Some((address, page)) = &self.first_page.read
            && self.committed.address(PageNo(1)) == Some(*address)
        {
            std::sync::Arc::make_mut(&mut self.committed).keep(PageNo(1), page.clone());
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::{FirstPage, Page, PageAddress};

    #[test]
    fn the_image_that_was_read_back_is_freed_with_its_last_user() {
        let page = Page::from_slice(&[1; 512]);
        let image = Arc::downgrade(&page.shared());
        let mut first = FirstPage::default();
        first.begin_use();
        first.begin_use();
        first.note_read(PageAddress::new(1, page.as_slice()).unwrap(), page);
        first.end_use();
        assert!(image.upgrade().is_some());
        first.end_use();
        assert!(image.upgrade().is_none());
    }
}
