//! What a write transaction has changed.

use std::borrow::Cow;

use dqlite_formats::btree::header::{self, field};

use crate::base::error::{VfsError, code};
use crate::base::messages;
use crate::session::ChangedPages;

#[derive(Debug, Default)]
pub struct Writes {
    pages: ChangedPages,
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
    pub fn new(n_pages: u32, pages: ChangedPages) -> Self {
        Self { pages, n_pages, ..Self::default() }
    }

    pub fn n_pages(&self) -> u32 {
        self.n_pages
    }

    pub fn get(&self, page: u32) -> Result<Option<Cow<'_, [u8]>>, VfsError> {
        self.pages.get(page)
    }

    /// Page 1, if it has changed.
    pub fn first(&self) -> Option<&[u8]> {
        self.pages.first()
    }

    pub fn into_pages(self) -> ChangedPages {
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
            self.pages.insert(between, &vec![0; image.len()])?;
        }
        self.n_pages = self.n_pages.max(page);
        self.pages.insert(page, image)
    }

    pub fn truncate(&mut self, n_pages: u32) {
        self.pages.truncate(n_pages);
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
        let is_marked = |mark| self.first().is_some_and(|first| field(first, header::USER_VERSION) == mark);
        let deletes = self.deletion_mark.is_some_and(is_marked);
        if deletes && self.pages.len() > 1 {
            let text = "PRAGMA delete_database must be the only statement run in the transaction.";
            messages::print(text);
            return Err(VfsError::new(code::ERROR, text));
        }
        Ok(deletes)
    }
}
