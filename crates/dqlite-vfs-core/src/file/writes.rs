//! What a write transaction has changed.

use dqlite_formats::btree::header::{self, field};

use crate::base::error::{VfsError, code};
use crate::base::{memory, messages};
use crate::pages::Pages;

/// The largest transaction, in bytes. A leader closes the connection if a request is longer. On 32-bit
/// systems, the address space could not hold that many pages as well as their request.
const COMMIT_BYTES_MAX: usize = if usize::BITS == 32 { 1 << 29 } else { 1 << 30 };

#[derive(Debug, Default)]
pub struct Writes {
    pages: Pages,
    n_pages: u32,
    is_vacuum: bool,
    /// SQLite has opened a journal, so it has changed a page.
    has_journal: bool,
    /// The random value that `PRAGMA delete_database` writes as the user version. A commit that still
    /// contains it deletes the database. A flag would not do, because a VFS is not told about rollbacks to
    /// savepoints.
    deletion_mark: Option<u32>,
}

impl Writes {
    pub fn new(n_pages: u32, pages: Pages) -> Self {
        Self { pages, n_pages, ..Self::default() }
    }

    pub fn n_pages(&self) -> u32 {
        self.n_pages
    }

    pub fn get(&self, page: u32) -> Option<&[u8]> {
        self.pages.get(&page).map(|image| &**image)
    }

    pub fn into_pages(self) -> Pages {
        self.pages
    }

    pub fn is_vacuum(&self) -> bool {
        self.is_vacuum
    }

    pub fn note_vacuum(&mut self) {
        self.is_vacuum = true;
    }

    pub fn note_journal(&mut self) {
        self.has_journal = true;
    }

    /// Whether there is no sign of a change. `pages` alone cannot show that, since SQLite holds changed pages
    /// in its cache until it commits.
    pub fn may_be_empty(&self) -> bool {
        !self.has_journal && self.pages.is_empty()
    }

    /// Replaces or adds a page. After a failure the transaction cannot commit.
    pub fn insert(&mut self, page: u32, image: &[u8], page_size: u32) -> Result<(), VfsError> {
        // Fill any gap with zeros, including pages that were truncated earlier. The lock-byte page is never
        // stored.
        let lock_page = header::pending_page(page_size);
        for between in (self.n_pages.saturating_add(1)..page).filter(|between| *between != lock_page) {
            self.pages.insert(between, vec![0; image.len()].into());
            check_size(&self.pages, image.len())?;
        }
        self.pages.insert(page, image.into());
        self.n_pages = self.n_pages.max(page);
        check_size(&self.pages, image.len())
    }

    pub fn truncate(&mut self, n_pages: u32) {
        let _behind_the_end = self.pages.split_off(&n_pages.saturating_add(1));
        self.n_pages = self.n_pages.min(n_pages);
    }

    /// Returns the user version that asks for the deletion. `stored` is the one that a rollback would leave.
    pub fn mark_deletion(&mut self, stored: u32) -> Result<u32, VfsError> {
        // SQLite reads the user version as a signed number, so clear the top bit.
        let mark = getrandom::u32().map_err(|_| VfsError::new(code::IOERR, "no random numbers"))? >> 1;
        Ok(*self.deletion_mark.get_or_insert(mark ^ u32::from(mark == stored)))
    }

    /// Whether the commit means a deletion. Other changes would be lost with it, so they fail the commit.
    pub fn is_deletion(&self) -> Result<bool, VfsError> {
        let is_marked = |mark| self.get(1).is_some_and(|first| field(first, header::USER_VERSION) == mark);
        let deletes = self.deletion_mark.is_some_and(is_marked);
        if deletes && self.pages.len() > 1 {
            let text = "PRAGMA delete_database must be the only statement run in the transaction.";
            messages::print(text);
            return Err(VfsError::new(code::ERROR, text));
        }
        Ok(deletes)
    }
}

/// Called after adding a page. Fails if the transaction has reached its size limit, or memory is short.
pub fn check_size(pages: &Pages, page_size: usize) -> Result<(), VfsError> {
    if pages.len() * (page_size + size_of::<u32>()) < COMMIT_BYTES_MAX {
        return memory::check(page_size);
    }
    Err(VfsError::new(
        code::FULL,
        format!("expected less than {COMMIT_BYTES_MAX} bytes in one transaction, found more"),
    ))
}
