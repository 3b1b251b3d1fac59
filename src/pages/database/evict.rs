//! A database whose pages the store may evict.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use super::Database;
use crate::base::VersionSeq;
use crate::pages::chain::Chain;
use crate::pages::store::{CacheShare, StoreAccess};
use crate::pages::tree::Written;
use crate::pages::{Version, View, WriterId};

impl Database {
    pub(in crate::pages) fn has_store(&self) -> bool {
        self.store.get().is_some()
    }

    /// A new connection's share of the writers' caches, if there is a memory budget.
    pub fn cache_share(&self) -> Option<CacheShare> {
        self.store.get().cloned().map(CacheShare::new)
    }

    /// Lets the store evict pages from now on. A later call does not replace the store.
    pub(in crate::pages) fn use_store(&self, access: &Arc<StoreAccess>) {
        self.store.get_or_init(|| Arc::clone(&access.store));
        let _before = self.renew_access(access);
        self.note_held();
    }

    /// Gives the current versions a new store access, and returns them as they were before.
    pub(in crate::pages) fn renew_access(&self, access: &Arc<StoreAccess>) -> Vec<Arc<Version>> {
        self.chain().renew_access(access)
    }

    /// Replaces committed pages by their addresses in the page file.
    pub(in crate::pages) fn evict(&self, written: &[Written]) {
        self.chain().evict(written);
    }

    /// The version `pinned` without the pages that were evicted since, if it is still the newest one. A version that
    /// is built on `pinned` itself would take these back into memory.
    pub(super) fn repinned(&self, pinned: &Arc<Version>) -> Arc<Version> {
        if self.has_store() {
            let head = self.pin(View::Head);
            if head.seq() == pinned.seq() {
                return head;
            }
        }
        Arc::clone(pinned)
    }

    /// The connections whose pins keep more than `limit` bytes of the page file from being freed, counting the slots of
    /// all databases. Each comes with its version and that number of bytes.
    pub fn pins_beyond_in_file(&self, limit: u64) -> Vec<(WriterId, VersionSeq, u64)> {
        let waiting = |version: &Version| version.access.as_deref().map_or(0, StoreAccess::kept_bytes);
        let found = self.pins.versions().map(|(who, version)| (who, version.seq(), waiting(&version)));
        found.filter(|(.., bytes)| *bytes > limit).collect()
    }

    /// Changes the committed version. Where that loses most of its pages, as when the database is deleted, the store is
    /// notified. Otherwise their slots would not be freed until others are allocated.
    pub(super) fn change_committed<T>(&self, change: impl FnOnce(&mut Chain) -> T) -> T {
        let mut chain = self.chain();
        let before = chain.committed().n_pages();
        let changed = change(&mut chain);
        debug_assert!(chain.committed().seq() >= self.committed_seq(), "the committed version only advances");
        self.committed_seq.store(chain.committed().seq().0, Ordering::SeqCst);
        let has_shrunk = chain.committed().n_pages() < before / 2;
        drop(chain);
        if has_shrunk && let Some(store) = self.store.get() {
            store.note_dropped();
        }
        changed
    }

    /// Reports all committed pages in memory to the store as newly committed.
    pub(super) fn note_held(&self) {
        if let Some(store) = self.store.get() {
            store.note_committed(self.pin(View::Committed).tree.count_held());
        }
    }

    pub(super) fn note_committed(&self, pages: usize) {
        if let Some(store) = self.store.get() {
            store.note_committed(pages);
        }
    }
}

impl Drop for Database {
    fn drop(&mut self) {
        // Empty databases are not worth a sweep: one is created and dropped for each name that a client opens.
        if let Some(store) = self.store.get()
            && self.pin(View::Committed).n_pages() > 1
        {
            store.note_dropped();
        }
    }
}
