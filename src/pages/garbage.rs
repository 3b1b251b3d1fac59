//! Garbage: pages that are not needed any more, and take long to free.

use std::sync::Arc;

use super::group::Record;
use super::{StagedPages, Version};

/// Freeing this many pages takes less than a millisecond.
pub(super) const LARGE_PAGES: usize = 1024;

/// Versions and finished transactions that a database has replaced. The thread with the last reference to a
/// page frees it, and a change of a large database leaves hundreds of thousands of them.
#[derive(Debug, Default)]
pub struct Garbage {
    pub(super) versions: Vec<Arc<Version>>,
    pub(super) records: Vec<Record>,
    pub(super) staged: Vec<Arc<StagedPages>>,
    pub(super) pages: usize,
}

impl Garbage {
    /// The garbage of a version that was read for a long time, and that may be the last to hold its pages.
    pub fn of_reader(version: Arc<Version>) -> Self {
        let pages = version.n_pages() as usize;
        Self { versions: vec![version], pages, ..Self::default() }
    }

    /// Adds the pages of a large transaction that has ended.
    pub fn note_staged(&mut self, staged: Arc<StagedPages>) {
        self.pages = self.pages.saturating_add(staged.count());
        self.staged.push(staged);
    }

    /// Whether dropping it would delay a waiting thread noticeably.
    pub fn is_large(&self) -> bool {
        self.pages > LARGE_PAGES
    }

    /// The number of pages that are freed at most.
    pub fn pages(&self) -> usize {
        self.pages
    }

    pub(super) fn note_versions(&mut self, versions: impl IntoIterator<Item = Arc<Version>>) {
        self.versions.extend(versions);
    }

    /// Adds the transaction between two versions: it holds its own pages, and the version before holds the
    /// replaced ones.
    pub(super) fn note_record(&mut self, mut record: Record) {
        record.staged.take().into_iter().for_each(|staged| self.note_staged(staged));
        let cut = record.before.saturating_sub(record.n_pages) as usize;
        self.pages = self.pages.saturating_add(record.pages.len()).saturating_add(cut);
        // Most records are small, and are dropped at once instead of being collected.
        if record.pages.len() > LARGE_PAGES {
            self.records.push(record);
        }
    }
}
