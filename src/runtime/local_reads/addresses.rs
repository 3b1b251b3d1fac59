//! Addresses in the page file for other processes, which then read those pages without a request.
//!
//! Invariant: the published generation rises before a slot is used again. So a process that finds the generation of an
//! address still published *after* its read has read the right image, whatever has become of its version.

use std::fs::File;
use std::io;
use std::sync::Arc;

use dqlite_os::access::replica::{ADDRESSES_PER_BLOCK, Field, ReadState, ReplicaAnswer};

use crate::base::{PageAddress, PageNo};
use crate::pages::{PageStore, Version};

/// After a connection has requested this many pages that have no address, the database is spilled to the page
/// file, so that they get one.
const PAGES_BEFORE_EVICTION: usize = 256;

/// The generation in the shared memory. The thread that frees slots raises it.
#[derive(Clone)]
pub(super) struct AddressGeneration(Arc<ReadState>);

impl AddressGeneration {
    /// Starts to publish the generation in the shared state that is mapped from this file.
    pub(super) fn publish(state: &File, store: &PageStore) -> io::Result<Self> {
        let generation = Self(Arc::new(ReadState::open(state)?));
        generation.raise();
        let for_store = generation.clone();
        store.set_free_listener(move || for_store.raise());
        Ok(generation)
    }

    fn get(&self) -> u64 {
        self.0.get(Field::AddressGeneration)
    }

    fn raise(&self) {
        self.0.set(Field::AddressGeneration, self.get() + 1);
    }
}

/// Answers one connection's requests for addresses.
pub(super) struct Locator {
    generation: AddressGeneration,
    /// Number of requested pages that had no address, since the last request for an eviction.
    unaddressed: usize,
}

impl Locator {
    pub(super) fn new(generation: AddressGeneration) -> Self {
        Self { generation, unaddressed: 0 }
    }

    /// The block with the address of the first page, if that has one.
    pub(super) fn locate(&mut self, version: &Version, pages: &[u32]) -> Option<ReplicaAnswer> {
        let address =
            |no: u32| if (1..=version.n_pages()).contains(&no) { version.address(PageNo(no)) } else { None };
        let page = *pages.first()?;
        if address(page).is_none() {
            self.unaddressed += pages.len();
            if self.unaddressed >= PAGES_BEFORE_EVICTION {
                self.unaddressed = 0;
                version.request_addresses();
            }
            return None;
        }
        let first = page - page % ADDRESSES_PER_BLOCK;
        let mut block = Vec::with_capacity(8 * ADDRESSES_PER_BLOCK as usize);
        for no in first..=first + (ADDRESSES_PER_BLOCK - 1) {
            block.extend_from_slice(&address(no).map_or(0, PageAddress::to_bits).to_le_bytes());
        }
        // The generation is read while `version` still holds these slots, so it precedes any generation that
        // frees one of them.
        Some(ReplicaAnswer::Addresses { generation: self.generation.get(), block })
    }
}
