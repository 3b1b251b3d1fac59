//! Staged pages: the changed pages of a large transaction, which belong to no version yet.
//!
//! With a memory budget they are evicted like committed pages. The store sees them in each sweep, so their slots are
//! kept for as long as the set lives. One thread at a time changes a set, and none does once a version has its pages.

use std::fmt;
use std::io;
use std::sync::{Arc, Mutex};

use super::store::Caching;
use super::tree::{Tree, Written};
use super::{Page, PageError, PageStore, StoredPage};
use crate::base::{PageNo, lock};

/// A set of page images by number, in memory or in the page file.
pub struct StagedPages {
    database_name: Box<[u8]>,
    store: Option<Arc<PageStore>>,
    content: Mutex<Content>,
}

struct Content {
    tree: Tree,
    count: usize,
}

impl StagedPages {
    pub(super) fn new(database_name: &[u8], store: Option<&Arc<PageStore>>) -> Arc<Self> {
        let content = Mutex::new(Content { tree: Tree::new(), count: 0 });
        let staged = Arc::new(Self { database_name: database_name.into(), store: store.cloned(), content });
        if let Some(store) = store {
            store.attach_staged(&staged);
        }
        staged
    }

    /// The number of pages.
    pub fn count(&self) -> usize {
        lock(&self.content).count
    }

    /// Whether reading the pages may have to wait for the disk.
    pub fn has_store(&self) -> bool {
        self.store.is_some()
    }

    pub fn contains(&self, no: PageNo) -> bool {
        lock(&self.content).tree.get(no).is_some()
    }

    /// The numbers of all pages, ascending.
    pub fn numbers(&self) -> Vec<PageNo> {
        let mut numbers = Vec::new();
        self.tree().visit_after(PageNo(0), &mut |no, _| {
            numbers.push(no);
            true
        });
        numbers
    }

    /// Adds or replaces pages, which stay in memory until the next spill.
    pub(super) fn insert(&self, pages: impl IntoIterator<Item = (PageNo, Page)>) {
        let Content { tree, count } = &mut *lock(&self.content);
        for (no, page) in pages {
            *count += usize::from(tree.get(no).is_none());
            tree.set(no, page);
        }
    }

    pub(super) fn remove(&self, no: PageNo) {
        let Content { tree, count } = &mut *lock(&self.content);
        *count -= usize::from(tree.unset(no));
    }

    /// Removes every page above `n_pages`.
    pub(super) fn truncate(&self, n_pages: u32) {
        let Content { tree, count } = &mut *lock(&self.content);
        tree.visit_after(PageNo(n_pages), &mut |_, _| {
            *count -= 1;
            true
        });
        tree.truncate(n_pages);
    }

    /// The image of a page, if the set has it.
    ///
    /// # Errors
    /// The page was evicted and cannot be read.
    pub fn read(&self, no: PageNo) -> Result<Option<Page>, PageError> {
        let found = lock(&self.content).tree.get(no).map(StoredPage::from);
        found.map(|page| self.load(no, page, Caching::Keep)).transpose()
    }

    /// The pages that follow page `after`, ascending, at most `limit`. The cache stays as it is.
    ///
    /// # Errors
    /// A page was evicted and cannot be read.
    pub fn read_after(&self, after: PageNo, limit: usize) -> Result<Vec<(PageNo, Page)>, PageError> {
        let mut found = Vec::new();
        self.tree().visit_after(after, &mut |no, page| {
            found.push((no, StoredPage::from(page)));
            found.len() < limit
        });
        if let Some(store) = &self.store {
            store.prefetch(found.iter().filter_map(|(_, page)| match page {
                StoredPage::Held(_) => None,
                StoredPage::Evicted(address) => Some(*address),
            }));
        }
        found.into_iter().map(|(no, page)| Ok((no, self.load(no, page, Caching::Bypass)?))).collect()
    }

    fn load(&self, no: PageNo, page: StoredPage, caching: Caching) -> Result<Page, PageError> {
        match (page, &self.store) {
            (StoredPage::Held(page), _) => Ok(page),
            (StoredPage::Evicted(address), Some(store)) => {
                store.read((&self.database_name, no), address, caching)
            }
            (StoredPage::Evicted(_), None) => Err(PageError("no page file is open".to_owned())),
        }
    }

    /// Writes the pages that are in memory to the page file, if there is one. This waits for the disk.
    ///
    /// # Errors
    /// The file system's error, or the disk would have no space left for these pages in the log.
    pub(super) fn spill(&self) -> io::Result<()> {
        self.store.as_ref().map_or(Ok(()), |store| store.spill_staged(self))
    }

    pub(super) fn tree(&self) -> Tree {
        lock(&self.content).tree.clone()
    }

    pub(super) fn evict(&self, written: &[Written]) {
        lock(&self.content).tree.evict(written);
    }
}

impl Drop for StagedPages {
    fn drop(&mut self) {
        if let Some(store) = &self.store {
            store.note_dropped();
        }
    }
}

/// Sets are equal only to themselves.
impl PartialEq for StagedPages {
    fn eq(&self, other: &Self) -> bool {
        std::ptr::eq(self, other)
    }
}

impl Eq for StagedPages {}

impl fmt::Debug for StagedPages {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "StagedPages({} of {})", self.count(), self.database_name.escape_ascii())
    }
}

#[cfg(test)]
mod tests;
