//! Page store: the pages of all databases that exceed the memory budget.
//!
//! They are stored in one page file, behind a cache. The file holds images and nothing else: which image belongs to
//! which page is known to the versions, and to the page tables of snapshots.
//!
//! Invariants:
//! * A slot of the file is written only while no version, no [`RetainedSlots`] and no staged page refers to it. So an
//!   address stands for one image, as long as anything can reach it.
//! * A version that enters a database takes that database's [`StoreAccess`], which only a sweep replaces. A newer one
//!   would not cover the pages that are replaced before the sweep reaches the database.
//! * A slot's old page leaves the cache before any version refers to the reused slot.
//! * One thread at a time writes to the file.
//! * Other processes are told before a slot is written again: see `outside`.
//! * An image with a wrong checksum is never returned.

mod cache;
#[cfg(test)]
#[cfg(feature = "test-doubles")]
pub mod memory_file;
mod outside;
mod release;
mod retained;
mod scrub;
mod seeded_bugs;
mod slot_set;
mod space;
mod spill;
mod staging;
#[cfg(test)]
mod tests;

use std::fmt;
use std::io;
use std::ops::Range;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, OnceLock, Weak};

use super::{Database, Page, StagedPages, View};
use crate::base::limits::{PEER_PAYLOAD_BYTES_MAX, WRITER_CACHE_BYTES};
use crate::base::{
    BrokenInvariant, PageAddress, PageNo, SLOT_BYTES, bytes_of_slots, lock, page_pool, slot_offset,
};
use cache::PageCache;
use outside::OutsideReaders;
pub use retained::{Import, RetainedSlots, StoredPage};
pub use scrub::{PageDamage, PageScrub};
use space::{FreeSpace, SlotGuard, Usage};

/// The memory budget of a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MemoryBudget {
    /// The memory that the pages of all databases may use.
    pub bytes: usize,
    /// Snapshots of more bytes than this have a page table in place of the pages.
    pub table_above: u64,
}

impl MemoryBudget {
    /// The budget where one is needed and none is set.
    pub const DEFAULT: Self = Self::new(256 << 20);

    /// A budget under which snapshots use the C library's format, up to the size that the C library accepts from a
    /// peer.
    pub const fn new(bytes: usize) -> Self {
        Self { bytes, table_above: PEER_PAYLOAD_BYTES_MAX }
    }

    /// Whether a snapshot of databases with this many bytes has a page table.
    pub fn wants_table(self, database_bytes: u64) -> bool {
        database_bytes > self.table_above
    }

    /// The memory that all writers' SQLite caches may keep between requests: a sixteenth of the budget, and at most
    /// eight full caches.
    fn writer_cache_bytes(self) -> usize {
        (self.bytes / 16).min(8 * WRITER_CACHE_BYTES)
    }
}

/// The page file, as the store uses it. Reads come from many threads, writes from one at a time.
pub trait PageIo: fmt::Debug + Send + Sync {
    /// Fills `out` from `offset` on. Before it waits for the disk, it lets other threads take over the work that this
    /// one would block.
    ///
    /// # Errors
    /// The file system's error; `UnexpectedEof` beyond the end.
    fn read(&self, offset: u64, out: &mut [u8]) -> io::Result<()>;

    /// Hints that these bytes will be read soon.
    fn prefetch(&self, bytes: Range<u64>);

    /// Writes all of `bytes` at `offset`, extending the file if necessary. Nothing is synced.
    fn write(&self, offset: u64, bytes: &[u8]) -> io::Result<()>;

    /// The free space of the disk, if that is known.
    fn free_bytes(&self) -> Option<u64> {
        None
    }

    /// Returns the disk space of these bytes to the file system, if that supports holes.
    fn punch_hole(&self, bytes: Range<u64>);

    /// Truncates the file to `len` bytes, to return the disk space of the rest.
    fn truncate(&self, len: u64);

    /// Wakes the thread that calls [`PageStore::spill`].
    fn request_spill(&self);

    /// Reports that an image could not be read, or is damaged.
    fn note_error(&self, read: FailedRead);
}

/// An evicted page that cannot be read: which one, and why.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PageError(pub String);

impl PageError {
    /// The error for the image at `address`, which is this page of this database.
    pub fn of(database: &[u8], no: PageNo, address: PageAddress, why: &str) -> Self {
        let name = String::from_utf8_lossy(database);
        let slot = address.slot();
        Self(format!("page file, slot {slot}: page {} of database '{name}': {why}", no.0))
    }
}

impl fmt::Display for PageError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl std::error::Error for PageError {}

/// A read of an evicted page that has failed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FailedRead {
    pub database: Vec<u8>,
    pub no: PageNo,
    pub address: PageAddress,
    pub error: PageError,
}

/// An event of the page file that the node must handle.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PageEvent {
    /// A spill has ended. Writers that waited for it can now continue, or be refused.
    Spilled,
    /// The free slots were returned to the file system, as requested.
    Released(PageUsage),
    /// Pages cannot be written, for this reason. It is tried again.
    Full(String),
    /// The last read of a database that has failed since the previous event.
    Damaged(FailedRead),
    /// This sync failed: evicted pages may be lost.
    Failed(String),
}

/// What a snapshot would change in the file, in bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PageUsage {
    /// Slots that page tables refer to, and no database does.
    pub for_tables: u64,
    /// Committed pages that have no slot yet.
    pub unwritten: u64,
}

/// Statistics of a store, in bytes unless the name says otherwise.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PageStats {
    pub cached: u64,
    /// Committed pages in memory outside the cache.
    pub held: u64,
    /// The disk space that the file uses.
    pub file: u64,
    /// The part of it that can be written again.
    pub free: u64,
    pub cache_hits: u64,
}

/// The evicted pages of all databases: the page file, its free space and its cache.
#[derive(Debug)]
pub struct PageStore {
    file: Arc<dyn PageIo>,
    budget: MemoryBudget,
    cache: PageCache,
    /// Pages that were committed since the last spill, and so are in memory outside the cache. A page counts once for
    /// each commit.
    unspilled: AtomicUsize,
    /// The bytes of all [`CacheShare`]s.
    writer_caches: AtomicUsize,
    /// Whether writers are waiting for a spill.
    awaited: AtomicBool,
    /// Whether the last spill failed to write.
    full: AtomicBool,
    /// Whether a database, or most of its pages, was dropped since the last sweep.
    sweep_wanted: AtomicBool,
    /// All free slots are to be returned to the file system.
    release_wanted: AtomicBool,
    /// Set while a snapshot needs the disk's free space.
    spills_paused: AtomicBool,
    databases: Mutex<Vec<Weak<Database>>>,
    staged: Mutex<Vec<Weak<StagedPages>>>,
    obsolete_bytes: AtomicU64,
    /// Held by the thread that writes.
    space: Mutex<FreeSpace>,
    /// The usage as of the last spill, for callers that cannot wait for the next one to end.
    usage: Mutex<Usage>,
    /// The guard that all versions since the last sweep share.
    guard: Mutex<Arc<SlotGuard>>,
    outside: OutsideReaders,
    /// Set if `space` has contradicted itself. No slot is written or freed afterwards.
    broken: OnceLock<BrokenInvariant>,
    #[cfg(test)]
    seeded_bug: Option<seeded_bugs::SeededBug>,
}

/// A version's access to evicted pages. As long as it exists, no slot that the version refers to is written.
#[derive(Debug)]
pub(super) struct StoreAccess {
    pub(super) store: Arc<PageStore>,
    pub(super) database_name: Box<[u8]>,
    database: Weak<Database>,
    guard: Arc<SlotGuard>,
}

impl StoreAccess {
    /// Bytes of the file that are not free because of the versions with this store access, and later superseded
    /// versions.
    pub(super) fn kept_bytes(&self) -> u64 {
        bytes_of_slots(self.guard.kept.load(Ordering::Relaxed))
    }

    pub(super) fn request_addresses(&self) {
        self.store.outside.note_wanted(&self.database);
        self.store.file.request_spill();
    }
}

/// How a read uses the cache.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Caching {
    Keep,
    /// For a caller that reads a whole database once: the cache stays as it is.
    Bypass,
}

impl PageStore {
    /// A store in whose file all slots are free.
    pub fn new(file: Arc<dyn PageIo>, budget: MemoryBudget) -> Self {
        Self {
            budget,
            cache: PageCache::new(cache_pages(budget)),
            unspilled: AtomicUsize::new(0),
            writer_caches: AtomicUsize::new(0),
            awaited: AtomicBool::new(false),
            full: AtomicBool::new(false),
            sweep_wanted: AtomicBool::new(false),
            release_wanted: AtomicBool::new(false),
            spills_paused: AtomicBool::new(false),
            databases: Mutex::default(),
            staged: Mutex::default(),
            obsolete_bytes: AtomicU64::new(0),
            space: Mutex::default(),
            usage: Mutex::default(),
            guard: Mutex::new(SlotGuard::new(&file)),
            outside: OutsideReaders::default(),
            broken: OnceLock::new(),
            file,
            #[cfg(test)]
            seeded_bug: None,
        }
    }

    /// The invariant because of which this store writes no more, if there is one.
    pub fn broken_invariant(&self) -> Option<&BrokenInvariant> {
        self.broken.get()
    }

    pub fn budget(&self) -> MemoryBudget {
        self.budget
    }

    /// From now on `listener` is called whenever slots become free, before any of them is written or returned to the file
    /// system. The calls do not overlap. It replaces an earlier listener.
    pub fn set_free_listener(&self, listener: impl Fn() + Send + 'static) {
        self.outside.set_listener(Box::new(listener));
    }

    /// The statistics. This looks at the whole cache.
    pub fn stats(&self) -> PageStats {
        let bytes = bytes_of_slots;
        let held = self.count_held();
        let Usage { on_disk, free } = *lock(&self.usage);
        let cached = bytes(self.cache.len());
        let cache_hits = self.cache.hits();
        PageStats { cached, held: bytes(held), file: bytes(on_disk), free: bytes(free), cache_hits }
    }

    /// Committed and staged pages in memory outside the cache.
    fn count_held(&self) -> usize {
        let committed = self.databases().into_iter().map(|it| it.pin(View::Committed).tree.count_held());
        committed.chain(self.staged().into_iter().map(|it| it.tree().count_held())).sum()
    }

    /// The image at this address, which is this page of this database, from the cache or the file.
    ///
    /// # Errors
    /// [`PageError`], which is also reported to [`PageIo::note_error`].
    pub(super) fn read(
        &self,
        (database, no): (&[u8], PageNo),
        address: PageAddress,
        caching: Caching,
    ) -> Result<Page, PageError> {
        let slot = address.slot();
        let cached =
            if caching == Caching::Keep { self.cache.get(slot) } else { self.peek_verified(address) };
        if let Some(page) = cached {
            return Ok(page);
        }
        let page = self.load(address).map_err(|why| PageError::of(database, no, address, &why));
        let page = page.inspect_err(|error| {
            self.file.note_error(FailedRead {
                database: database.to_vec(),
                no,
                address,
                error: error.clone(),
            });
        })?;
        if caching == Caching::Keep {
            self.cache.put(slot, page.clone());
        }
        Ok(page)
    }

    fn peek_verified(&self, address: PageAddress) -> Option<Page> {
        self.cache.peek(address.slot()).filter(|page| address.verify(page.as_slice()).is_ok())
    }

    fn load(&self, address: PageAddress) -> Result<Page, String> {
        let read = page_pool::filled_by(|out| self.file.read(slot_offset(address.slot()), out));
        let page = Page::from(read.map_err(|error| error.to_string())?);
        address.verify(page.as_slice()).map(|()| page)
    }

    /// Hints that these images will be read soon.
    pub(super) fn prefetch(&self, addresses: impl Iterator<Item = PageAddress>) {
        let mut slots: Vec<u32> = addresses.map(PageAddress::slot).collect();
        slots.sort_unstable();
        for run in slots.chunk_by(|one, next| next - one == 1) {
            let start = run.first().copied().map_or(0, slot_offset);
            self.file.prefetch(start..start + bytes_of_slots(run.len()));
        }
    }
}

/// The capacity of the cache. It shares three quarters of the budget with the SQLite caches of writers.
fn cache_pages(budget: MemoryBudget) -> usize {
    budget.bytes / SLOT_BYTES * 3 / 4 - budget.writer_cache_bytes() / SLOT_BYTES
}

/// One connection's share of the memory budget for SQLite's own page caches, which only writers fill.
#[derive(Debug)]
pub struct CacheShare {
    store: Arc<PageStore>,
    bytes: usize,
}

impl CacheShare {
    pub(super) fn new(store: Arc<PageStore>) -> Self {
        Self { store, bytes: 0 }
    }

    /// The size for the connection's cache. The budget allows at least two of that size.
    pub fn cache_bytes(&self) -> usize {
        (self.store.budget.writer_cache_bytes() / 2).min(WRITER_CACHE_BYTES)
    }

    /// Changes this share to `bytes`. Returns `false` if they exceed the budget; the share is then zero.
    pub fn keep(&mut self, bytes: usize) -> bool {
        if bytes == self.bytes {
            return true;
        }
        let used = &self.store.writer_caches;
        let limit = self.store.budget.writer_cache_bytes();
        used.fetch_sub(self.bytes, Ordering::Relaxed);
        let add = |others: usize| others.checked_add(bytes).filter(|sum| *sum <= limit);
        let fits = used.try_update(Ordering::Relaxed, Ordering::Relaxed, add).is_ok();
        self.bytes = if fits { bytes } else { 0 };
        fits
    }
}

impl Drop for CacheShare {
    fn drop(&mut self) {
        self.keep(0);
    }
}
