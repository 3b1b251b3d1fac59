//! Large transactions: their limits, and their pages before they become a version.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use super::{Database, check_page};
use crate::base::{NodeId, PageNo, VersionSeq, lock};
use crate::pages::{ApplyError, Page, StagedPages};

impl Database {
    /// Refuses the commit of transactions that change more bytes of pages than this, since `member` could not take them.
    pub fn limit_transactions(&self, bytes: u64, member: NodeId) {
        self.chain().limit_transactions(bytes, member);
    }

    /// The limit of [`Self::limit_transactions`].
    pub fn transaction_max(&self) -> (u64, NodeId) {
        self.chain().transaction_max()
    }

    /// A write set keeps at most this many bytes of pages in memory before it stages them.
    pub fn staged_above(&self) -> u64 {
        self.staged_above.load(Ordering::Relaxed)
    }

    /// Sets [`Self::staged_above`], before any client opens the database.
    pub fn set_staged_above(&self, bytes: u64) {
        self.staged_above.store(bytes, Ordering::Relaxed);
    }

    /// An empty set for the pages of a large transaction.
    pub fn stage(&self) -> Arc<StagedPages> {
        let staged = StagedPages::new(&self.name, self.store.get());
        *lock(&self.newest_staged) = Arc::downgrade(&staged);
        staged
    }

    /// The bytes that the newest large transaction has staged, unless it has ended.
    pub fn staged_bytes(&self) -> Option<u64> {
        let staged = lock(&self.newest_staged).upgrade()?;
        Some(staged.count() as u64 * u64::from(self.page_size))
    }

    /// Adds pages from the log to `staged`. This does not wait for the disk: the store evicts them later.
    ///
    /// # Errors
    /// The pages cannot be those of this database. Nothing has changed.
    pub fn stage_pages(&self, staged: &StagedPages, pages: Vec<(PageNo, Page)>) -> Result<(), ApplyError> {
        for (no, image) in &pages {
            check_page(self.page_size, *no, image)?;
            if *no == PageNo(1) {
                return Err(ApplyError::StagedFirstPage);
            }
        }
        let count = pages.len();
        staged.insert(pages);
        self.note_committed(count);
        Ok(())
    }

    /// Records that the entry which commits this staged version is about to enter the log.
    pub fn note_logged(&self, seq: VersionSeq) {
        self.chain().note_logged(seq);
    }
}
