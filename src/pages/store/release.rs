//! The store's part in managing disk space: it returns free slots, pauses spills, and reports its usage.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use super::{PageStore, PageUsage};
use crate::base::limits::BUDGET_EXCESS_BYTES_MAX;
use crate::base::{PageNo, bytes_of_slots, lock};
use crate::pages::{Version, View};

impl PageStore {
    /// Asks for a call of [`Self::release`].
    pub fn request_release(&self) {
        self.release_wanted.store(true, Ordering::SeqCst);
        self.file.request_spill();
    }

    pub fn is_release_wanted(&self) -> bool {
        self.release_wanted.load(Ordering::SeqCst)
    }

    /// The disk space that the file took after the last spill.
    pub fn file_bytes(&self) -> u64 {
        bytes_of_slots(lock(&self.usage).on_disk)
    }

    /// If a release was requested, returns each free slot to the file system, and reports what is left.
    pub fn release(self: &Arc<Self>) -> Option<PageUsage> {
        if !self.release_wanted.swap(false, Ordering::SeqCst) {
            return None;
        }
        let mut space = lock(&self.space);
        let for_tables = self.sweep(&mut space);
        space.reclaim(&self.outside);
        let holes = space.take_all_holes();
        self.punch(&holes, &space);
        // A page table stores page 1 of each database inline, so that page needs no slot.
        let held = |version: Arc<Version>| {
            version.tree.count_held() - usize::from(version.held(PageNo(1)).is_some())
        };
        let unwritten = self.databases().iter().map(|database| held(database.pin(View::Committed))).sum();
        Some(PageUsage { for_tables: bytes_of_slots(for_tables), unwritten: bytes_of_slots(unwritten) })
    }

    /// While spills are paused, writers wait once the budget is used up.
    pub fn pause_spills(&self, paused: bool) {
        self.spills_paused.store(paused, Ordering::SeqCst);
        self.file.request_spill();
    }

    /// Bytes of pages that may be in memory while a node starts on a full disk.
    pub fn overflow_bytes_max(&self) -> u64 {
        (self.budget.bytes as u64).saturating_add(BUDGET_EXCESS_BYTES_MAX)
    }

    /// Whether the file is full, and more than [`Self::overflow_bytes_max`] is in memory. If so, registers the caller
    /// as waiting for the next spill.
    pub fn is_overflowing(&self) -> bool {
        let in_memory = || bytes_of_slots(self.count_held() + self.cache.len());
        self.is_full() && in_memory() > self.overflow_bytes_max() && {
            self.awaited.store(true, Ordering::SeqCst);
            // Check again: a spill may have ended before the flag was set.
            self.is_full()
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::memory_file::MemoryFile;
    use super::super::space::Usage;
    use crate::base::lock;

    #[test]
    fn a_file_beyond_4_gib_is_reported_with_its_size() {
        let store = MemoryFile::default().store(8);
        *lock(&store.usage) = Usage { on_disk: 3 << 20, free: 2 << 20 };
        assert_eq!(
            (store.file_bytes(), store.stats().file, store.stats().free),
            (12 << 30, 12 << 30, 8 << 30)
        );
    }
}
