//! The store's part in large transactions: it evicts their staged pages, and keeps disk space for their log entries.

use std::io;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};

use super::PageStore;
use super::space::FreeSpace;
use super::spill::PAGES_PER_WRITE;
use crate::base::{PageNo, bytes_of_slots, lock};
use crate::pages::StagedPages;

impl PageStore {
    pub(in crate::pages) fn attach_staged(&self, staged: &Arc<StagedPages>) {
        let mut all = lock(&self.staged);
        all.retain(|staged| staged.strong_count() > 0);
        all.push(Arc::downgrade(staged));
    }

    pub(super) fn staged(&self) -> Vec<Arc<StagedPages>> {
        lock(&self.staged).iter().filter_map(Weak::upgrade).collect()
    }

    /// Records how many bytes of old log the node would delete if the disk became full.
    pub fn note_obsolete_bytes(&self, bytes: u64) {
        self.obsolete_bytes.store(bytes, Ordering::Relaxed);
    }

    /// Evicts a writer's staged pages, on its own thread. Other writers do not wait for that.
    pub(in crate::pages) fn spill_staged(self: &Arc<Self>, staged: &StagedPages) -> io::Result<()> {
        // A log that fills the disk would stop all databases, so this transaction fails before.
        let in_log = bytes_of_slots(self.staged().iter().map(|staged| staged.count()).sum());
        let obsolete = self.obsolete_bytes.load(Ordering::Relaxed);
        let written = bytes_of_slots(staged.tree().count_held());
        let growth = written.saturating_sub(bytes_of_slots(lock(&self.usage).free));
        if self.file.free_bytes().is_some_and(|free| free.saturating_add(obsolete) < in_log + growth) {
            return Err(io::ErrorKind::StorageFull.into());
        }
        // The mutex is released after each write, so that the spills of committed pages go between them.
        while self.evict_staged(staged, &mut lock(&self.space))? > 0 {}
        // That thread frees the slots of pages that were written again.
        self.file.request_spill();
        Ok(())
    }

    /// Evicts some of the staged pages. Returns their number, which is 0 once none is in memory.
    pub(super) fn evict_staged(
        self: &Arc<Self>,
        staged: &StagedPages,
        space: &mut FreeSpace,
    ) -> io::Result<usize> {
        let pages = staged.tree().pages_in_memory(PageNo(0), PAGES_PER_WRITE);
        if pages.is_empty() {
            return Ok(0);
        }
        self.check_space(pages.len(), space)?;
        let written = self.evict(None, pages, space)?;
        staged.evict(&written);
        Ok(written.len())
    }
}
