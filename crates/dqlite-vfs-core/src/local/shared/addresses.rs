//! Reads pages directly from the node's page file, at addresses that the node has supplied. Such reads need
//! no request.
//!
//! A page is valid only if, *after* it was read, the node is still running and still publishes the generation
//! of the address. That proves that the slot has not been reused. The checksum detects corruption. After any
//! failure, the caller asks the node for the page.

use std::path::Path;
use std::sync::atomic::{Ordering, fence};
use std::sync::{Arc, Mutex, OnceLock, Weak};
use std::time::Duration;

use dqlite_os::access::replica::{ADDRESSES_PER_BLOCK, Field, PageFileReader, ReadState};

use crate::base::lock;
use crate::base::platform::Uptime;
use crate::pages::cache::Cache;

/// How long to wait after failing to open the file, for example for lack of descriptors.
const AFTER_FAILURE: Duration = Duration::from_secs(1);

/// Roughly how many recent reads are remembered, to find the pages that are worth caching.
const RECENT_READS: usize = 1024;

type Checksum = fn(&[u8]) -> u32;

static CHECKSUM: OnceLock<Checksum> = OnceLock::new();

/// Sets the page checksum function of the library, which this crate does not link. Without it, all pages come
/// through the socket.
pub fn set_page_checksum(checksum: Checksum) {
    CHECKSUM.get_or_init(|| checksum);
}

/// The process's one descriptor of a node's page file. It is closed with the last link that uses it.
#[derive(Default)]
pub struct SharedPageFile {
    open: Mutex<Weak<PageFileReader>>,
    failed_at: Mutex<Option<Uptime>>,
}

impl SharedPageFile {
    pub fn open(&self, directory: &Path, run: &str) -> Option<Arc<PageFileReader>> {
        let mut open = lock(&self.open);
        if let Some(file) = open.upgrade() {
            return Some(file);
        }
        let mut failed_at = lock(&self.failed_at);
        if failed_at.is_some_and(|at| at.elapsed() < AFTER_FAILURE) {
            return None;
        }
        let Ok(file) = PageFileReader::open(directory, run).map(Arc::new) else {
            *failed_at = Some(Uptime::now());
            return None;
        };
        *open = Arc::downgrade(&file);
        Some(file)
    }
}

/// The result of a read by address.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Lookup {
    Read,
    /// We have no valid address, but the node may have one.
    Unknown,
    /// Only the node can supply the image.
    Unreadable,
}

/// The addresses that one link knows. All are of the link's version, and of one generation.
pub struct Addresses {
    file: Option<Arc<PageFileReader>>,
    generation: u64,
    /// Blocks of addresses. They share the page cache's pool, so they need no extra memory, and identical
    /// blocks of several links are stored once.
    blocks: Cache,
    /// Recently read page numbers, indexed by page number modulo the length.
    recent: Vec<u32>,
}

impl Addresses {
    pub fn new(blocks: Cache) -> Self {
        Self { file: None, generation: 0, blocks, recent: Vec::new() }
    }

    /// Returns whether addresses can be used. `open` is called if only the file is missing for that.
    pub fn attach(&mut self, state: &ReadState, open: impl FnOnce() -> Option<Arc<PageFileReader>>) -> bool {
        if self.file.is_none() && CHECKSUM.get().is_some() && state.get(Field::AddressGeneration) != 0 {
            self.file = open();
        }
        self.file.is_some()
    }

    /// Stores the block of addresses that the node has sent for this page.
    pub fn insert(&mut self, page: u32, generation: u64, block: Vec<u8>) {
        if generation != self.generation {
            self.blocks.clear();
            self.generation = generation;
        }
        self.blocks.insert(block_of(page), block.into());
    }

    /// Forgets the addresses of the pages that differ in the link's next version.
    pub fn forget(&mut self, changed: &[u32]) {
        for pages in changed.chunk_by(|one, next| block_of(*one) == block_of(*next)) {
            let Some(known) = pages.iter().find(|page| self.find(**page).is_some()) else { continue };
            self.blocks.update(block_of(*known), |block| {
                let (words, _) = block.as_chunks_mut::<8>();
                pages.iter().all(|page| words.get_mut(place_of(*page)).map(|word| word.fill(0)).is_some())
            });
        }
    }

    pub fn clear(&mut self) {
        self.blocks.clear();
    }

    /// Copies a page from the file. `is_running` returns whether the node's process is alive, which has to be
    /// checked because a killed node does not advance the generation.
    pub fn read(
        &mut self,
        state: &ReadState,
        page: u32,
        out: &mut [u8],
        may_wait: bool,
        is_running: impl FnOnce() -> bool,
    ) -> Lookup {
        let generation = self.generation;
        let is_current = || state.get(Field::AddressGeneration) == generation && !state.is_closed();
        let Some((slot, checksum)) = self.find(page) else { return Lookup::Unknown };
        if !is_current() {
            return Lookup::Unknown;
        }
        if !self.file.as_ref().is_some_and(|file| file.read(slot, out, may_wait)) {
            return Lookup::Unreadable;
        }
        // The image has to be read before the generation is.
        fence(Ordering::SeqCst);
        if is_current() && is_running() && CHECKSUM.get().is_some_and(|of| of(out) == checksum) {
            Lookup::Read
        } else {
            Lookup::Unreadable
        }
    }

    /// Records a read, and returns whether the page was also read recently. Caching other pages would only
    /// evict addresses.
    pub fn is_read_again(&mut self, page: u32) -> bool {
        self.recent.resize(RECENT_READS, 0);
        self.recent
            .get_mut(page as usize % RECENT_READS)
            .is_some_and(|last| std::mem::replace(last, page) == page)
    }

    /// The slot and the checksum.
    fn find(&mut self, page: u32) -> Option<(u32, u32)> {
        let (words, _) = self.blocks.get(block_of(page))?.as_chunks::<8>();
        let [a, b, c, d, slot @ ..] = *words.get(place_of(page))?;
        let slot = u32::from_le_bytes(slot);
        (slot != 0).then_some((slot, u32::from_le_bytes([a, b, c, d])))
    }
}

fn block_of(page: u32) -> u32 {
    page / ADDRESSES_PER_BLOCK
}

fn place_of(page: u32) -> usize {
    (page % ADDRESSES_PER_BLOCK) as usize
}
