//! Spill: committed pages are written to the page file and evicted, so that the databases keep within their
//! memory budget.
//!
//! An eighth of the budget is written at a time, with adjacent pages together. Nothing is synced, since the log has all
//! the data.

use std::io;
use std::ops::Range;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};

use super::outside::is_worth_writing;
use super::seeded_bugs::SeededBug;
use super::slot_set::SlotSet;
use super::space::{FreeSpace, SlotGuard};
use super::{PageStore, StoreAccess, cache_pages};
use crate::base::limits::SEGMENT_BYTES;
use crate::base::{PageAddress, PageNo, SLOT_BYTES, bytes_of_slots, lock, slot_offset};
use crate::pages::tree::Written;
use crate::pages::{Database, Page, View};

/// The number of pages that are written with one call, if adjacent slots are free.
pub(super) const PAGES_PER_WRITE: usize = 256;

/// The number of pages that are evicted in one hold of a database's mutex, which takes 30 us.
const PAGES_PER_LOCK: usize = 32;

impl PageStore {
    /// Lets the pages of this database be evicted. It keeps all in memory if they have another size than the
    /// store's.
    pub fn attach(self: &Arc<Self>, database: &Arc<Database>) {
        if database.page_size() as usize == SLOT_BYTES && !database.has_store() {
            // Hold the lock throughout, so that no sweep or spill sees the database before it has a store access.
            let mut databases = lock(&self.databases);
            if databases.len() == databases.capacity() {
                databases.retain(|database| database.strong_count() > 0);
            }
            databases.push(Arc::downgrade(database));
            database.use_store(&self.access(database));
        }
    }

    fn access(self: &Arc<Self>, database: &Arc<Database>) -> Arc<StoreAccess> {
        Arc::new(StoreAccess {
            store: Arc::clone(self),
            database_name: database.name().into(),
            database: Arc::downgrade(database),
            guard: Arc::clone(&lock(&self.guard)),
        })
    }

    /// Requests a sweep, to free the slots of a database that was dropped or has lost most of its pages.
    pub(in crate::pages) fn note_dropped(&self) {
        self.sweep_wanted.store(true, Ordering::SeqCst);
        self.file.request_spill();
    }

    /// Counts newly committed pages, which are in memory outside the cache, and requests a spill if one is due.
    pub(in crate::pages) fn note_committed(&self, pages: usize) {
        let before = self.unspilled.fetch_add(pages, Ordering::Relaxed);
        if before.saturating_add(pages) >= self.spill_at() {
            self.file.request_spill();
        }
    }

    /// The number of unspilled pages at which a spill is due: an eighth of the budget.
    pub(super) fn spill_at(&self) -> usize {
        self.budget.bytes / SLOT_BYTES / 8
    }

    /// Pages that may be in memory outside the cache: a quarter of the budget.
    fn unspilled_max(&self) -> usize {
        2 * self.spill_at()
    }

    /// Returns [`Self::unspilled_max`] in bytes.
    pub(in crate::pages) fn unspilled_bytes_max(&self) -> u64 {
        bytes_of_slots(self.unspilled_max())
    }

    fn is_beyond_budget(&self) -> bool {
        self.unspilled.load(Ordering::SeqCst) > self.unspilled_max()
    }

    /// Whether writes must be refused: the budget is exceeded, and the page file cannot grow.
    pub fn is_full(&self) -> bool {
        self.full.load(Ordering::SeqCst) && self.is_beyond_budget()
    }

    /// Whether so much of the budget is in use outside the cache that writers must wait for a spill. While the file has
    /// no space they do not wait, but are refused.
    pub fn is_behind(&self) -> bool {
        let is_behind = || self.is_beyond_budget() && !self.full.load(Ordering::SeqCst);
        // Set the flag, then check again: a spill that ends between the two checks must see that a writer is waiting.
        is_behind() && {
            self.awaited.store(true, Ordering::SeqCst);
            is_behind()
        }
    }

    /// Whether [`Self::is_behind`] was true since the last call.
    pub fn take_awaited(&self) -> bool {
        self.awaited.swap(false, Ordering::SeqCst)
    }

    /// Frees the slots that nothing refers to any more. Then, if a spill is due, writes the committed pages that are in
    /// memory to the file, and evicts them. Returns their number.
    ///
    /// # Errors
    /// The file system's error. The pages that were not written stay in memory.
    pub fn spill(self: &Arc<Self>) -> io::Result<usize> {
        let mut space = lock(&self.space);
        self.free_slots(&mut space);
        let counted = self.unspilled.load(Ordering::SeqCst);
        let mut spilled = Ok(0);
        if counted >= self.spill_at() && !self.spills_paused.load(Ordering::SeqCst) {
            spilled = self.evict_committed(&mut space);
            if spilled.is_ok() {
                self.unspilled.fetch_sub(counted, Ordering::SeqCst);
            }
            self.full.store(spilled.is_err(), Ordering::SeqCst);
        }
        let requested = self.evict_requested(&mut space);
        *lock(&self.usage) = space.usage();
        spilled.map(|count| count + requested)
    }

    /// Evicts the databases whose addresses other processes have asked for. Returns the number of pages.
    fn evict_requested(self: &Arc<Self>, space: &mut FreeSpace) -> usize {
        let mut count = 0;
        for database in self.outside.take_wanted() {
            let held = database.pin(View::Committed).tree.count_held();
            if is_worth_writing(held, self.file.free_bytes()) && !self.spills_paused.load(Ordering::SeqCst) {
                // The budget does not need this, so a failure stops no writer. The processes keep asking for the
                // images.
                count += self.evict_after(&database, PageNo(1), space).unwrap_or(0);
            }
        }
        count
    }

    fn free_slots(self: &Arc<Self>, space: &mut FreeSpace) {
        // On a full disk, only a sweep can make slots available.
        let is_wanted = self.sweep_wanted.swap(false, Ordering::SeqCst) || self.full.load(Ordering::SeqCst);
        if is_wanted || space.is_sweep_due() {
            self.sweep(space);
        }
        space.reclaim(&self.outside);
        let holes = space.take_holes(2 * self.unspilled_max());
        self.punch(&holes, space);
    }

    /// Returns these ranges of slots to the file system.
    pub(super) fn punch(&self, holes: &[Range<u64>], space: &FreeSpace) {
        if self.broken_invariant().is_some() {
            return;
        }
        let bytes = |slots: u64| slots * SLOT_BYTES as u64;
        holes.iter().for_each(|hole| self.file.punch_hole(bytes(hole.start)..bytes(hole.end)));
        if holes.last().is_some_and(|hole| hole.start >= space.end()) {
            self.file.truncate(bytes(space.end()));
        }
    }

    /// Finds out which slots the databases refer to now, and gives their versions a new guard. Returns the number of
    /// slots that only retained sets have.
    pub(super) fn sweep(self: &Arc<Self>, space: &mut FreeSpace) -> usize {
        // Collect the retained slots before listing the databases: an import attaches its databases before it releases
        // its slots.
        let early = self.has_bug(SeededBug::EarlyDatabases).then(|| self.databases());
        self.interlude();
        let reserved = space.begin_sweep();
        let mut named = SlotSet::from_iter([0]);
        // Staged pages come before the databases too: they are released only after a database has taken them.
        for staged in self.staged().iter().filter(|_| !self.has_bug(SeededBug::UnsweptStaging)) {
            staged.tree().addresses(None, &mut |address| named.insert(address.slot()));
        }
        let (before, databases) = self.replace_guard();
        self.interlude();

        for database in &early.unwrap_or(databases) {
            // Renew the access and get the versions atomically. A version that has the new access but is not scanned
            // here would lose its pages.
            let mut versions = database.renew_access(&self.access(database));
            self.interlude();
            if self.has_bug(SeededBug::EarlyAccess) {
                versions = vec![database.pin(View::Committed)];
            }
            let mut counted = None;
            for version in &versions {
                version.tree.addresses(counted, &mut |address| named.insert(address.slot()));
                counted = Some(&version.tree);
            }
        }

        // A reader may still pin an older version, whose slots were not counted. They are reused only once
        // the old guard is gone, or it would read other pages there.
        let before = if self.has_bug(SeededBug::NoAccess) { Weak::new() } else { Arc::downgrade(&before) };
        let in_databases = named.len();
        named.insert_all(&reserved);
        let only_reserved = named.len() - in_databases;
        space.end_sweep(named, before);
        only_reserved
    }

    /// Returns the old guard, and the databases that have it. No database is attached in between: with the new guard, it
    /// could take the pages of another one that is gone before it is listed.
    fn replace_guard(&self) -> (Arc<SlotGuard>, Vec<Arc<Database>>) {
        let databases = lock(&self.databases);
        let before = std::mem::replace(&mut *lock(&self.guard), SlotGuard::new(&self.file));
        (before, databases.iter().filter_map(Weak::upgrade).collect())
    }

    fn evict_committed(self: &Arc<Self>, space: &mut FreeSpace) -> io::Result<usize> {
        let databases = self.databases();
        let staged = self.staged();
        let sizes = databases.iter().map(|database| database.pin(View::Committed).n_pages() as usize);
        let sizes = sizes.chain(staged.iter().map(|staged| staged.count()));
        // Nothing is evicted while all databases fit in the unused part of the cache's budget.
        if sizes.sum::<usize>() + self.cache.len() <= cache_pages(self.budget) {
            return Ok(0);
        }
        let mut count = 0;
        let are_many = databases.len() > self.spill_at();
        for database in &databases {
            // Page 1 stays as a rule: each transaction reads it.
            let after = PageNo(if are_many && database.is_idle() { 0 } else { 1 });
            count += self.evict_after(database, after, space)?;
        }
        for staged in &staged {
            // Pages that arrive meanwhile are left for the next call.
            for _ in 0..staged.tree().count_held().div_ceil(PAGES_PER_WRITE) {
                count += self.evict_staged(staged, space)?;
            }
        }
        Ok(count)
    }

    /// Evicts the committed pages after page `after`, in one pass. Pages that are committed where the pass has already
    /// been are left for the next call.
    fn evict_after(
        self: &Arc<Self>,
        database: &Arc<Database>,
        mut after: PageNo,
        space: &mut FreeSpace,
    ) -> io::Result<usize> {
        let last = database.pin(View::Committed).n_pages();
        let mut count = 0;
        while after.0 < last {
            let pages = database.pin(View::Committed).tree.pages_in_memory(after, PAGES_PER_WRITE);
            let Some((no, _)) = pages.last() else { break };
            after = *no;
            self.check_space(pages.len(), space)?;
            count += self.evict(Some(database), pages, space)?.len();
        }
        Ok(count)
    }

    /// Spills and imports leave the last bytes of the disk to votes, and to the snapshot that frees more.
    pub(super) fn check_space(&self, pages: usize, space: &FreeSpace) -> io::Result<()> {
        let left = self.unspilled_bytes_max().min(SEGMENT_BYTES);
        // With zero bytes free, try the write: this user may be able to use space that is reserved for root.
        let is_short = |free: u64| free > 0 && free < left + bytes_of_slots(pages);
        if self.file.free_bytes().is_some_and(is_short) && space.usage().free < pages {
            return Err(io::Error::new(io::ErrorKind::StorageFull, "the disk is nearly full"));
        }
        Ok(())
    }

    pub(super) fn databases(&self) -> Vec<Arc<Database>> {
        lock(&self.databases).iter().filter_map(Weak::upgrade).collect()
    }

    /// Writes pages, and replaces them by their addresses where the database still has them.
    pub(super) fn evict(
        self: &Arc<Self>,
        database: Option<&Arc<Database>>,
        pages: Vec<(PageNo, Page)>,
        space: &mut FreeSpace,
    ) -> io::Result<Vec<Written>> {
        let addresses = self.write(pages.iter().map(|(_, page)| page), space)?;
        let written: Vec<Written> =
            pages.into_iter().zip(addresses).map(|((no, page), address)| (no, page, address)).collect();
        let cache =
            || written.iter().for_each(|(_, page, address)| self.cache.put(address.slot(), page.clone()));
        // Update the cache before any version refers to the slots. Otherwise a reader may find a slot's previous image.
        if !self.has_bug(SeededBug::LateCache) {
            cache();
        }
        if let Some(database) = database {
            for part in written.chunks(PAGES_PER_LOCK) {
                self.interlude();
                database.evict(part);
            }
        }
        if self.has_bug(SeededBug::LateCache) {
            self.interlude();
            cache();
        }
        Ok(written)
    }

    /// Writes pages to free slots, all or none.
    pub(super) fn write<'a>(
        &self,
        pages: impl Iterator<Item = &'a Page>,
        space: &mut FreeSpace,
    ) -> io::Result<Vec<PageAddress>> {
        let place = |page: &'a Page| Ok((self.place(page, space)?, page));
        let placed: Vec<_> = pages.map(place).collect::<io::Result<_>>()?;
        let mut bytes = Vec::new();
        for run in placed.chunk_by(|(one, _), (next, _)| one.slot() + 1 == next.slot()) {
            let Some((first, _)) = run.first() else { continue };
            bytes.clear();
            run.iter().for_each(|(_, page)| bytes.extend_from_slice(page.as_slice()));
            let written = self.file.write(slot_offset(first.slot()), &bytes);
            run.iter().for_each(|(address, _)| space.note_written(address.slot(), written.is_ok()));
            if let Err(error) = written {
                // A part may have been written, and would keep space that the log needs.
                self.file
                    .punch_hole(slot_offset(first.slot())..slot_offset(first.slot()) + bytes.len() as u64);
                placed.iter().for_each(|(address, _)| space.put_back(address.slot()));
                return Err(error);
            }
        }
        Ok(placed.into_iter().map(|(address, _)| address).collect())
    }

    /// Takes a free slot for this page.
    fn place(&self, page: &Page, space: &mut FreeSpace) -> io::Result<PageAddress> {
        match self.broken_invariant().cloned().map_or_else(|| space.take(), Err) {
            Ok(slot) => {
                let address = slot.and_then(|slot| PageAddress::new(slot, page.as_slice()));
                Ok(address.ok_or(io::ErrorKind::FileTooLarge)?)
            }
            Err(broken) => {
                if self.broken.set(broken.clone()).is_ok() {
                    // The thread that spills reports it to the node.
                    self.file.request_spill();
                }
                Err(io::Error::other(broken))
            }
        }
    }
}
