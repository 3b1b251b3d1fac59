//! Whether page 1 may be evicted. Invariant: while it is in use, each version of the chain holds it.

use std::sync::Arc;

use super::Chain;
use crate::base::{PageAddress, PageNo};
use crate::pages::{Page, Version};

/// Tracks the users that need page 1 in memory.
#[derive(Default)]
pub(in crate::pages) struct FirstPage {
    is_evictable: bool,
    users: u32,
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
    }
}

impl Chain {
    pub(in crate::pages) fn first_page(&mut self) -> &mut FirstPage {
        &mut self.first_page
    }

    /// Whether page 1 may be evicted. It stays in memory for an empty or deleted database, since it distinguishes the
    /// two.
    pub(in crate::pages) fn is_idle(&self) -> bool {
        let FirstPage { is_evictable, users } = self.first_page;
        is_evictable && users == 0 && self.records.is_empty() && self.committed.n_pages > 1
    }

    /// Puts page 1 back into the committed version, if that still has the address at which it was read.
    pub(in crate::pages) fn restore_first_page(&mut self, address: PageAddress, page: Page) {
        if self.committed.address(PageNo(1)) == Some(address) {
            Arc::make_mut(&mut self.committed).keep(PageNo(1), page);
        }
    }

    /// Gives the committed page 1 to a version that was built with its address. The page may have been read back since,
    /// and its slot freed.
    pub(super) fn update_first_page(&self, built: &mut Version) {
        if built.address(PageNo(1)).is_some()
            && let Some(page) = self.committed.tree.get(PageNo(1))
        {
            built.tree.set_stored(PageNo(1), page.into());
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::super::{Finished, advanced};
    use crate::base::PageNo;
    use crate::pages::{Database, MemoryFile, Page, View};

    #[test]
    fn a_version_that_is_built_while_page_1_is_read_back_does_not_keep_its_old_slot() {
        for (stays_in_use, is_spilled_again) in [(false, false), (false, true), (true, false), (true, true)] {
            // With this budget, one database is many.
            let store = Arc::new(MemoryFile::default().store(0));
            let database = Database::new(b"test", 4096, 3_040_001);
            store.attach(&database);
            database.allow_idling();
            let first = database.pin(View::Committed).held(PageNo(1)).unwrap().clone();
            let pages =
                |fill| Vec::from_iter((2..200).map(|no| (PageNo(no), Page::from_slice(&[fill; 4096]))));
            database.apply_pages(pages(0)).unwrap();
            store.spill().unwrap();

            let changes = Finished { pages: pages(1), n_pages: 199, ..Finished::default() };
            let built = advanced(&database.pin(View::Committed), &changes);
            assert!(built.address(PageNo(1)).is_some());
            let used = database.use_first_page().unwrap();
            let _used = stays_in_use.then_some(used);
            if is_spilled_again {
                store.spill().unwrap();
            }
            store.request_release();
            store.release().unwrap();
            database.chain().apply(&changes, Some(built)).unwrap();
            store.spill().unwrap();

            let version = database.pin(View::Committed);
            assert_eq!(version.read(PageNo(1)).map(|page| *page.unwrap() == first), Ok(true));
            assert_eq!(version.held(PageNo(1)).is_some(), stays_in_use);
        }
    }
}
