//! Page 1 of an idle database. Connections need it in memory, so it is evicted only while there is none, and only
//! where the first pages of all databases would strain the budget.

use std::sync::Arc;

use super::Database;
use crate::base::PageNo;
use crate::pages::{Page, PageError, View};

/// Keeps page 1 of a database in memory, in its newest versions and all later ones.
#[derive(Debug)]
pub struct FirstPageUse(Arc<Database>);

impl Database {
    /// Allows the eviction of page 1. From now on each connection needs a [`FirstPageUse`].
    pub fn allow_idling(&self) {
        self.chain().first_page().allow_eviction();
    }

    /// Reads page 1 back if it was evicted, and keeps it.
    pub fn use_first_page(self: &Arc<Self>) -> Result<FirstPageUse, PageError> {
        self.chain().first_page().begin_use();
        let used = FirstPageUse(Arc::clone(self));
        let version = self.pin(View::Committed);
        if let Some(address) = version.address(PageNo(1))
            && let Some(page) = version.read(PageNo(1))?
        {
            self.chain().restore_first_page(address, Page::clone(&page));
            self.note_committed(1);
        }
        Ok(used)
    }

    /// Whether page 1 could be evicted now.
    pub(in crate::pages) fn is_idle(&self) -> bool {
        self.chain().is_idle()
    }
}

impl Drop for FirstPageUse {
    fn drop(&mut self) {
        self.0.chain().first_page().end_use();
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use crate::base::PageNo;
    use crate::pages::{Database, MemoryFile, Page, View};

    #[test]
    fn only_idle_databases_among_many_lose_their_first_page_and_get_it_back_for_a_connection() {
        for count in [2, 100] {
            let store = Arc::new(MemoryFile::default().store(32));
            let databases: Vec<_> = (0..count).map(|name| Database::new(&[name], 4096, 3_040_001)).collect();
            let first = databases[0].pin(View::Committed).held(PageNo(1)).unwrap().clone();
            let has_first = |at: usize| databases[at].pin(View::Committed).held(PageNo(1)) == Some(&first);
            let write = |at: usize| {
                databases[at]
                    .apply_pages((2..200).map(|no| (PageNo(no), Page::zeroed(4096))).collect())
                    .unwrap()
            };
            for (at, database) in databases.iter().enumerate() {
                store.attach(database);
                database.allow_idling();
                write(at);
            }
            let used = databases[0].use_first_page().unwrap();
            store.spill().unwrap();
            assert_eq!((has_first(0), has_first(1)), (true, count == 2));
            write(1);
            let again = databases[1].use_first_page().unwrap();
            write(1);
            drop(used);
            store.spill().unwrap();
            assert_eq!((has_first(0), has_first(1)), (count == 2, true));
            drop(again);
        }
    }
}
