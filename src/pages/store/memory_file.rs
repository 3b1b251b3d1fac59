//! Page file for tests.

use std::io;
use std::ops::{Deref, Range};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};

use super::{MemoryBudget, PageError, PageIo, PageStore};
use crate::base::{SLOT_BYTES, lock};
use crate::pages::Database;

/// Lets pages of the database be evicted to a new file in memory, from where eight are cached.
pub fn evicting(database: &Arc<Database>) -> Arc<PageStore> {
    let store = Arc::new(MemoryFile::default().store(8));
    store.attach(database);
    store
}

/// A page file in memory, which can fail.
#[derive(Clone, Debug, Default)]
pub struct MemoryFile(Arc<State>);

#[derive(Debug, Default)]
pub struct State {
    pub bytes: Mutex<Vec<u8>>,
    /// Writes that succeed before the disk is full; 0 for no limit.
    pub writes_left: AtomicUsize,
    /// Length at which the disk is full; 0 for no limit.
    pub len_max: AtomicUsize,
    pub requests: AtomicUsize,
    pub errors: Mutex<Vec<PageError>>,
}

impl MemoryFile {
    /// A store on this file with a budget of this many pages.
    pub fn store(&self, pages: usize) -> PageStore {
        PageStore::new(Arc::new(self.clone()), MemoryBudget::new(pages * SLOT_BYTES))
    }
}

impl Deref for MemoryFile {
    type Target = State;

    fn deref(&self) -> &State {
        &self.0
    }
}

impl PageIo for MemoryFile {
    fn read(&self, offset: u64, out: &mut [u8]) -> io::Result<()> {
        let bytes = lock(&self.bytes);
        let start = usize::try_from(offset).unwrap();
        out.copy_from_slice(bytes.get(start..start + out.len()).ok_or(io::ErrorKind::UnexpectedEof)?);
        Ok(())
    }

    fn write(&self, offset: u64, new: &[u8]) -> io::Result<()> {
        if self.writes_left.load(Ordering::Relaxed) > 0
            && self.writes_left.fetch_sub(1, Ordering::Relaxed) == 1
        {
            self.writes_left.store(1, Ordering::Relaxed);
            return Err(io::ErrorKind::StorageFull.into());
        }
        let mut bytes = lock(&self.bytes);
        let start = usize::try_from(offset).unwrap();
        let len_max = self.len_max.load(Ordering::Relaxed);
        if len_max > 0 && start + new.len() > len_max {
            return Err(io::ErrorKind::StorageFull.into());
        }
        if bytes.len() < start + new.len() {
            bytes.resize(start + new.len(), 0);
        }
        bytes[start..start + new.len()].copy_from_slice(new);
        Ok(())
    }

    fn prefetch(&self, _bytes: Range<u64>) {}

    fn punch_hole(&self, hole: Range<u64>) {
        let mut bytes = lock(&self.bytes);
        let [start, end] = [hole.start, hole.end].map(|at| usize::try_from(at).unwrap().min(bytes.len()));
        bytes[start..end].copy_from_slice(&vec![0; end - start]);
    }

    fn truncate(&self, len: u64) {
        lock(&self.bytes).truncate(usize::try_from(len).unwrap());
    }

    fn request_spill(&self) {
        self.requests.fetch_add(1, Ordering::Relaxed);
    }

    fn note_error(&self, read: super::FailedRead) {
        lock(&self.errors).push(read.error);
    }
}
