//! Changes: the write set of one transaction.
//!
//! Invariants: a page is in `pages` or staged, never both. Page 1 is never staged.

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::sync::Arc;

use super::{CommitDenied, Database, Page, PageError, PageRef, StagedPages};
use crate::base::PageNo;

/// The writes of one transaction: images as SQLite wrote them, and the page count after it.
#[derive(Debug, Default)]
pub struct Changes {
    /// The images in memory. [`Database::publish`] brings page 1 into its stored form.
    pub(super) pages: BTreeMap<PageNo, Page>,
    /// The other images, once the transaction is large.
    pub(super) staged: Option<Arc<StagedPages>>,
    /// How many pages the database has afterwards.
    pub n_pages: u32,
}

impl Changes {
    pub fn new(pages: BTreeMap<PageNo, Page>, n_pages: u32) -> Self {
        Self { pages, staged: None, n_pages }
    }

    /// The number of changed pages.
    pub fn count(&self) -> usize {
        self.pages.len() + self.staged.as_ref().map_or(0, |staged| staged.count())
    }

    /// The number of changed pages that the page file does not take.
    pub fn count_in_memory(&self) -> usize {
        if self.staged.as_ref().is_some_and(|it| it.has_store()) { self.pages.len() } else { self.count() }
    }

    /// Whether the transaction has become large.
    pub fn is_staged(&self) -> bool {
        self.staged.is_some()
    }

    pub fn contains(&self, no: PageNo) -> bool {
        self.pages.contains_key(&no) || self.staged.as_ref().is_some_and(|staged| staged.contains(no))
    }

    /// The numbers of the changed pages, in no order.
    pub fn numbers(&self) -> impl Iterator<Item = PageNo> {
        self.pages.keys().copied().chain(self.staged.iter().flat_map(|staged| staged.numbers()))
    }

    /// Page 1, if it has changed.
    pub fn first(&self) -> Option<&Page> {
        self.pages.get(&PageNo(1))
    }

    /// The image of a changed page.
    ///
    /// # Errors
    /// The page was evicted and cannot be read.
    pub fn read(&self, no: PageNo) -> Result<Option<PageRef<'_>>, PageError> {
        match (self.pages.get(&no), &self.staged) {
            (Some(page), _) => Ok(Some(PageRef::Held(page))),
            (None, Some(staged)) => Ok(staged.read(no)?.map(PageRef::Read)),
            (None, None) => Ok(None),
        }
    }

    pub fn insert(&mut self, no: PageNo, page: Page) {
        if self.pages.insert(no, page).is_none()
            && let Some(staged) = &self.staged
        {
            staged.remove(no);
        }
    }

    /// The page has its old image again.
    pub fn remove(&mut self, no: PageNo) {
        if self.pages.remove(&no).is_none()
            && let Some(staged) = &self.staged
        {
            staged.remove(no);
        }
    }

    /// Makes the database shorter.
    pub fn truncate(&mut self, n_pages: u32) {
        let _above_the_end = self.pages.split_off(&PageNo(n_pages.saturating_add(1)));
        self.staged.iter().for_each(|staged| staged.truncate(n_pages));
        self.n_pages = n_pages;
    }

    /// Stages the pages in memory if there are too many. With a memory budget this waits for the disk.
    ///
    /// # Errors
    /// The disk has no space for the transaction. No page is lost.
    pub fn limit_memory(&mut self, database: &Database) -> Result<(), CommitDenied> {
        if self.pages.len() as u64 * u64::from(database.page_size()) <= database.staged_above() {
            return Ok(());
        }
        self.staged.get_or_insert_with(|| database.stage());
        self.spill()
    }

    /// Stages the rest of a large transaction, before its commit. This has the errors of [`Self::limit_memory`].
    pub fn spill(&mut self) -> Result<(), CommitDenied> {
        let Some(staged) = self.stage_rest() else { return Ok(()) };
        staged.spill().map_err(|error| {
            if !matches!(error.kind(), ErrorKind::StorageFull | ErrorKind::QuotaExceeded) {
                log::warn!("a large transaction fails, since the page file cannot be written: {error}");
            }
            CommitDenied::Full
        })
    }

    pub(super) fn stage_rest(&mut self) -> Option<&Arc<StagedPages>> {
        let staged = self.staged.as_ref()?;
        staged.insert(self.pages.split_off(&PageNo(2)));
        Some(staged)
    }
}
