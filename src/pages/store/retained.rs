//! Retained slots: slots that are needed though no version may refer to them. They belong to the page table of a
//! snapshot, or to an import: pages that come one by one, and belong to no version yet.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use super::seeded_bugs::SeededBug;
use super::slot_set::SlotSet;
use super::space::SlotGuard;
use super::spill::PAGES_PER_WRITE;
use super::{Caching, PageError, PageStore};
use crate::base::{PageAddress, PageNo, SLOT_BYTES, lock};
use crate::pages::{Database, Page, Version, View};

/// A page outside of a version.
#[derive(Clone, Debug)]
pub enum StoredPage {
    Held(Page),
    Evicted(PageAddress),
}

impl From<Page> for StoredPage {
    fn from(page: Page) -> Self {
        Self::Held(page)
    }
}

impl From<Arc<[u8]>> for StoredPage {
    fn from(image: Arc<[u8]>) -> Self {
        Self::Held(image.into())
    }
}

/// Keeps slots from being written, until it and all its clones are dropped.
#[derive(Clone, Debug)]
pub struct RetainedSlots {
    store: Arc<PageStore>,
    guard: Arc<SlotGuard>,
}

/// Writes incoming pages to the file. Drop it when databases with these pages are attached, or when the pages are not
/// needed.
#[derive(Debug)]
pub struct Import {
    slots: RetainedSlots,
    /// How many more pages stay in memory: a small database needs no file.
    held_max: AtomicUsize,
}

impl PageStore {
    /// Reserves these slots. Once the store has written anything, they must already be covered by another reservation.
    pub fn reserve(self: &Arc<Self>, slots: impl IntoIterator<Item = u32>) -> RetainedSlots {
        let guard = SlotGuard::new(&self.file);
        let slots = slots.into_iter().collect();
        lock(&self.space).reserve(&guard, &slots);
        RetainedSlots { store: Arc::clone(self), guard }
    }

    /// Begins an import.
    pub fn import(self: &Arc<Self>) -> Import {
        Import { slots: self.reserve([]), held_max: AtomicUsize::new(self.spill_at()) }
    }

    /// Evicts all pages of these versions but the first of each, and reserves their slots. Versions of databases
    /// that are not attached stay as they are.
    pub fn write_out<'a>(
        self: &Arc<Self>,
        versions: impl IntoIterator<Item = &'a mut Version>,
    ) -> io::Result<RetainedSlots> {
        // Until all slots are reserved below, the versions' store accesses protect the old slots, and this guard
        // protects the new ones.
        let written = self.reserve([]);
        let mut named = SlotSet::default();
        for version in versions {
            written.evict_all(version)?;
            version.tree.addresses(None, &mut |address| named.insert(address.slot()));
        }
        if self.has_bug(SeededBug::NotRetained) {
            return Ok(written);
        }
        lock(&self.space).reserve(&written.guard, &named);
        Ok(written)
    }
}

impl RetainedSlots {
    fn evict_all(&self, version: &mut Version) -> io::Result<()> {
        let Some(access) = &version.access else { return Ok(()) };
        let store = &self.store;
        let database = access.database.upgrade();
        let mut space = lock(&store.space);
        loop {
            let mut pages = version.tree.pages_in_memory(PageNo(1), PAGES_PER_WRITE);
            if pages.is_empty() {
                return Ok(());
            }
            // A spill may have written some since the version was pinned.
            let newest = database.as_ref().map(|database| database.pin(View::Committed));
            let mut spilled = Vec::new();
            pages.retain(|(no, page)| {
                let has_it = |address: &PageAddress| store.cache.peek(address.slot()).as_ref() == Some(page);
                let address = newest.as_ref().and_then(|newest| newest.address(*no)).filter(has_it);
                spilled.extend(address.map(|address| (*no, page.clone(), address)));
                address.is_none()
            });
            drop(newest);
            for written in [spilled, store.evict(database.as_ref(), pages, &mut space)?] {
                written.iter().for_each(|(.., address)| space.reserve_taken(&self.guard, address.slot()));
                version.tree.evict(&written);
            }
        }
    }

    /// The image in a reserved slot, which is this page of this database. The cache stays as it is.
    ///
    /// # Errors
    /// It cannot be read, or is damaged.
    pub fn read(&self, page: (&[u8], PageNo), address: PageAddress) -> Result<Page, PageError> {
        self.store.read(page, address, Caching::Bypass)
    }

    /// Hints that these images will be read soon.
    pub fn prefetch(&self, addresses: impl Iterator<Item = PageAddress>) {
        self.store.prefetch(addresses);
    }
}

impl Import {
    /// Takes a page, and writes it to the file unless it is among the first few. A page whose size differs from a
    /// slot's stays in memory.
    pub fn add(&self, page: Page) -> io::Result<StoredPage> {
        let less = |left: usize| left.checked_sub(1);
        let is_held = || self.held_max.try_update(Ordering::Relaxed, Ordering::Relaxed, less).is_ok();
        if page.as_slice().len() != SLOT_BYTES || is_held() {
            return Ok(page.into());
        }
        let RetainedSlots { store, guard } = &self.slots;
        let mut space = lock(&store.space);
        store.check_space(1, &space)?;
        let Some(address) = store.write([&page].into_iter(), &mut space)?.pop() else {
            return Ok(page.into());
        };
        // The cache may still hold the slot's previous image.
        store.cache.remove(address.slot());
        space.reserve_taken(guard, address.slot());
        Ok(StoredPage::Evicted(address))
    }

    /// Lets the store evict pages of a database that has imported ones.
    pub fn attach(&self, database: &Arc<Database>) {
        self.slots.store.attach(database);
    }

    /// The image of a page that was written to the file.
    pub fn read(&self, address: PageAddress) -> Result<Page, String> {
        self.slots.store.load(address).map_err(|why| format!("page file, slot {}: {why}", address.slot()))
    }
}
