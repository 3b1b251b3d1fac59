//! Scratch storage: where an inspection leaves the pages of databases, so that its memory does not grow with them.
//!
//! Most pages are never needed again: checksums cover the files, and replay only replaces pages. Those are dropped,
//! and an address stands in their place. Only the check of a snapshot without a checksum reads pages back.

use std::cell::{Cell, OnceCell};
use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::sync::Arc;

use crate::base::limits::INSPECTION_BYTES;
use crate::base::{PageAddress, SLOT_BYTES, slot_offset};
use crate::pages::{FailedRead, MemoryBudget, PageIo, PageStore, StoredPage};
use crate::runtime::snapshot::check::check_with;
use crate::storage::loader::LoadedSnapshot;
use crate::vfs;

/// The pages of a snapshot while it is read.
#[derive(Debug, Default)]
pub(super) struct Scratch {
    /// Stores the pages beyond [`INSPECTION_BYTES`]; without it they are dropped.
    file: Option<File>,
    count: Cell<u32>,
    /// A snapshot was not checked, since its pages were dropped.
    missed_pages: Cell<bool>,
    /// Why the file could not be used. This does not mean that the snapshot is damaged.
    failure: OnceCell<String>,
}

impl Scratch {
    /// Scratch storage that keeps all pages, in a temporary file.
    pub(super) fn with_file() -> Result<Self, String> {
        Ok(Self { file: Some(vfs::unlinked_file().map_err(in_words)?), ..Self::default() })
    }

    /// Takes the next page. Page 1 stays in memory, as do pages that a page file has no slots for.
    pub(super) fn add(&self, image: Arc<[u8]>) -> Result<StoredPage, String> {
        if image.len() != SLOT_BYTES || image.starts_with(dqlite_formats::btree::header::MAGIC) {
            return Ok(image.into());
        }
        self.count.set(self.count.get().saturating_add(1));
        let Some(address) = self.last_slot().and_then(|slot| PageAddress::new(slot, &image)) else {
            return Ok(image.into());
        };
        if let Some(file) = &self.file {
            file.write_all_at(&image, slot_offset(address.slot())).map_err(|error| self.fail(error))?;
        }
        Ok(StoredPage::Evicted(address))
    }

    /// The slot of the last page; `None` while all are in memory.
    fn last_slot(&self) -> Option<u32> {
        let held = u32::try_from(INSPECTION_BYTES / SLOT_BYTES).ok()?;
        self.count.get().checked_sub(held).filter(|slot| *slot > 0)
    }

    /// Checks a snapshot as a start does. If that needs dropped pages, skips the check and sets
    /// [`Self::missed_pages`].
    pub(super) fn check(&self, snapshot: &LoadedSnapshot<StoredPage>) -> Result<(), String> {
        if !snapshot.has_checksum() && self.file.is_none() && self.last_slot().is_some() {
            self.missed_pages.set(true);
            return Ok(());
        }
        check_with(snapshot, &|page| match page {
            StoredPage::Held(page) => Ok(page.shared()),
            StoredPage::Evicted(address) => self.read(*address).map_err(|error| self.fail(error)),
        })
    }

    fn read(&self, address: PageAddress) -> io::Result<Arc<[u8]>> {
        let file = self.file.as_ref().ok_or(io::ErrorKind::NotFound)?;
        let mut image = [0; SLOT_BYTES];
        file.read_exact_at(&mut image, slot_offset(address.slot()))?;
        Ok(image.into())
    }

    fn fail(&self, error: io::Error) -> String {
        self.failure.get_or_init(|| in_words(error)).clone()
    }

    /// Whether the directory must be loaded again, [`Self::with_file`].
    pub(super) fn missed_pages(&self) -> bool {
        self.missed_pages.get()
    }

    /// Returns the temporary file's error, if there was one. In that case the loader's result is unreliable.
    pub(super) fn finish(self) -> Result<(), String> {
        self.failure.into_inner().map_or(Ok(()), Err)
    }
}

fn in_words(error: io::Error) -> String {
    format!(
        "not checked: an uncompressed snapshot needs a temporary file of its size: {error}; set TMPDIR to a directory \
         with enough disk space"
    )
}

/// A page store that drops what it evicts.
pub(super) fn discarding_store() -> Arc<PageStore> {
    Arc::new(PageStore::new(Arc::new(Discard), MemoryBudget::new(INSPECTION_BYTES)))
}

#[derive(Debug)]
struct Discard;

impl PageIo for Discard {
    fn read(&self, _: u64, _: &mut [u8]) -> io::Result<()> {
        Err(io::Error::other("an inspection does not keep this page"))
    }

    fn write(&self, _: u64, _: &[u8]) -> io::Result<()> {
        Ok(())
    }

    fn prefetch(&self, _: Range<u64>) {}

    fn punch_hole(&self, _: Range<u64>) {}

    fn truncate(&self, _: u64) {}

    /// Replay spills by itself.
    fn request_spill(&self) {}

    fn note_error(&self, _: FailedRead) {}
}
