//! Version: one immutable state of a database.

use std::fmt;
use std::ops::{Deref, Range};
use std::sync::Arc;

use super::store::{Caching, PageError, StoreAccess};
use super::tree::{Found, Tree};
use super::{Page, StagedPages, page1};
use crate::base::{PageAddress, PageNo, VersionSeq};

/// The number of evicted pages that are prefetched at a time, for a caller that reads a whole database.
const PREFETCH_PAGES: u32 = 128;

/// One immutable state of a database, shared by all connections that pinned it.
#[derive(Clone)]
pub struct Version {
    pub(super) seq: VersionSeq,
    pub(super) n_pages: u32,
    pub(super) page_size: u32,
    /// The change counter. It is wider than the one that SQLite sees, so that it never wraps.
    pub(super) counter: u64,
    pub(super) changes: bool,
    pub(super) tree: Tree,
    /// Access to evicted pages; `None` where all are in memory.
    pub(super) access: Option<Arc<StoreAccess>>,
}

/// A page that is borrowed from a version, or was read from the page store.
#[derive(Clone, Debug)]
pub enum PageRef<'a> {
    Held(&'a Page),
    Read(Page),
}

impl Deref for PageRef<'_> {
    type Target = Page;

    fn deref(&self) -> &Page {
        match self {
            Self::Held(page) => page,
            Self::Read(page) => page,
        }
    }
}

impl Version {
    /// Its sequence number among this database's versions, from 0 for a new database; never used twice.
    pub fn seq(&self) -> VersionSeq {
        self.seq
    }

    /// How many pages the database has.
    pub fn n_pages(&self) -> u32 {
        self.n_pages
    }

    /// The size of each page.
    pub fn page_size(&self) -> u32 {
        self.page_size
    }

    /// The size of the database.
    pub fn bytes(&self) -> u64 {
        u64::from(self.n_pages) * u64::from(self.page_size)
    }

    /// The change counter for SQLite.
    pub fn counter(&self) -> u32 {
        let [.., a, b, c, d] = self.counter.to_be_bytes();
        u32::from_be_bytes([a, b, c, d])
    }

    /// The change counter before it is truncated to SQLite's 32 bits: it only grows.
    pub fn full_counter(&self) -> u64 {
        self.counter
    }

    /// Whether the transaction that made it changed any page: then a log entry replicates it.
    pub fn changes_pages(&self) -> bool {
        self.changes
    }

    /// The stored image of a page. `None` beyond the end, and for a page that was never written (all zeros).
    ///
    /// # Errors
    /// When the page was evicted and cannot be read.
    pub fn read(&self, no: PageNo) -> Result<Option<PageRef<'_>>, PageError> {
        self.read_with(no, Caching::Keep)
    }

    /// Like [`Self::read`], for a caller that reads all pages once, in order. It does not displace other pages from the
    /// cache.
    ///
    /// # Errors
    /// Like [`Self::read`], and when the page has changed in memory: a snapshot would give it a checksum that fits.
    pub fn scan(&self, no: PageNo) -> Result<Option<PageRef<'_>>, PageError> {
        if self.tree.has_changed(no) {
            return Err(PageError(format!("page {} has changed in memory", no.0)));
        }
        self.prefetch(prefetched_at(no));
        self.read_with(no, Caching::Bypass)
    }

    /// Hints that these pages will be read soon.
    pub fn prefetch(&self, numbers: Range<u32>) {
        if let Some(access) = &self.access {
            access.store.prefetch(numbers.filter_map(|no| self.address(PageNo(no))));
        }
    }

    fn read_with(&self, no: PageNo, caching: Caching) -> Result<Option<PageRef<'_>>, PageError> {
        if no.0 > self.n_pages {
            return Ok(None);
        }
        match self.tree.get(no) {
            None => Ok(None),
            Some(Found::Held(page)) => Ok(Some(PageRef::Held(page))),
            Some(Found::Evicted(address)) => {
                self.load(no, address, caching).map(|page| Some(PageRef::Read(page)))
            }
        }
    }

    fn load(&self, no: PageNo, address: PageAddress, caching: Caching) -> Result<Page, PageError> {
        let access = self.access.as_ref().ok_or_else(|| PageError("no page file is open".to_owned()))?;
        access.store.read((&access.database_name, no), address, caching)
    }

    /// Whether its pages can be evicted.
    pub fn has_store(&self) -> bool {
        self.access.is_some()
    }

    /// Where a page is in the page file, if it was evicted.
    pub fn address(&self, no: PageNo) -> Option<PageAddress> {
        match self.tree.get(no)? {
            Found::Evicted(address) => Some(address),
            Found::Held(_) => None,
        }
    }

    /// Asks for the database's pages to be evicted soon, so that other processes can read them from the page file.
    pub fn request_addresses(&self) {
        if let Some(access) = &self.access {
            access.request_addresses();
        }
    }

    /// The stored image of a page that SQLite may read in place. Not page 1, which SQLite sees in another
    /// form, nor a page that would make it read beyond the end, nor one that cannot be read.
    /// The caller has checked [`Self::lends_pages`].
    pub fn lendable(&self, no: PageNo) -> Option<PageRef<'_>> {
        if no <= PageNo(1) || no.0 > self.n_pages {
            return None;
        }
        let (leaf, at) = self.tree.find(no)?;
        let page = match leaf.get(at)? {
            Found::Held(page) => PageRef::Held(page),
            Found::Evicted(address) => PageRef::Read(self.load(no, address, Caching::Keep).ok()?),
        };
        leaf.may_lend(at, &page).then_some(page)
    }

    /// Whether any page may be lent. The check of [`Self::lendable`] holds only for pages without reserved bytes.
    pub fn lends_pages(&self) -> bool {
        !page1::reserves_bytes(self.first())
    }

    /// The stored image of a page that is in memory, as page 1 is for a connection.
    pub fn held(&self, no: PageNo) -> Option<&Page> {
        if no.0 > self.n_pages { None } else { self.tree.held(no) }
    }

    /// Every page in order, with its stored image if that is in memory; a page without one is all zeros.
    pub fn pages(&self) -> impl Iterator<Item = (PageNo, Option<&Page>)> {
        (1..=self.n_pages).map(|no| (PageNo(no), self.tree.held(PageNo(no))))
    }

    /// Frees pages for a caller that reads all of them in order, and has finished with page `no`. If that is the last
    /// page of its leaf, the whole leaf is dropped. The page count does not change.
    pub fn pass(&mut self, no: PageNo) {
        self.tree.drop_leaf_ending_at(no);
    }

    /// The next pages that were evicted, from `first` on: at most `count`, up to the first one in memory.
    pub fn evicted(&self, first: PageNo, count: u32) -> Vec<PageNo> {
        let end = first.0.saturating_add(count).min(self.n_pages.saturating_add(1));
        let numbers = (first.0..end).map(PageNo);
        numbers.take_while(|no| self.address(*no).is_some()).collect()
    }

    /// Takes an evicted page back into memory, for a caller that has read it.
    pub fn keep(&mut self, no: PageNo, page: Page) {
        self.tree.set(no, page);
    }

    /// Removes the image of one page, for a caller that has read it out of order. `None` means that it is not in
    /// memory.
    pub fn take(&mut self, no: PageNo) -> Option<Page> {
        if no.0 > self.n_pages { None } else { self.tree.remove(no) }
    }

    /// The schema cookie, which SQLite changes with the schema.
    pub fn schema_cookie(&self) -> u32 {
        page1::schema_cookie(self.first())
    }

    /// Whether both versions have the same schema and settings: page 1 differs only in counters, size and freelist.
    pub fn has_schema_of(&self, other: &Self) -> bool {
        page1::differs_only_in_size(self.first(), other.first())
    }

    /// Whether both versions have this page, with the same content. `false` also if it cannot be read.
    pub fn has_page_of(&self, other: &Self, no: PageNo) -> bool {
        no.0 <= self.n_pages.min(other.n_pages)
            && (self.address(no).is_some_and(|address| other.address(no) == Some(address))
                || matches!((self.read(no), other.read(no)), (Ok(a), Ok(b)) if a.as_deref() == b.as_deref()))
    }

    /// Whether this is the stored image of a page. `false` also if that cannot be read.
    pub fn has_image(&self, no: PageNo, image: &[u8]) -> bool {
        matches!(self.read(no), Ok(Some(page)) if page.as_slice() == image)
    }

    /// Like [`Self::has_image`], for an image that probably differs: a checksum spares most reads.
    pub fn has_unlikely_image(&self, no: PageNo, image: &[u8]) -> bool {
        self.address(no).is_none_or(|address| address.fits(image)) && self.has_image(no, image)
    }

    /// A hash of the content: equal on all nodes that have the same pages, and never 0. The first call for a database
    /// reads all of its pages in memory, later ones only those that have changed.
    pub fn digest(&self) -> u64 {
        // Each node makes page 1 of a new database itself, with the version of its own SQLite.
        if self.n_pages == 1 && page1::is_base(self.first()) {
            return 1;
        }
        self.tree.digest(self.page_size).wrapping_add(self.n_pages.into()).max(2)
    }

    /// The stored image of page 1; empty if the database was idle, and it is evicted.
    pub(super) fn first(&self) -> &[u8] {
        self.tree.held(PageNo(1)).map(Page::as_slice).unwrap_or_default()
    }

    /// Turns this state into the next one: replaces `pages`, removes everything beyond `n_pages`.
    pub(super) fn advance(&mut self, pages: &[(PageNo, Page)], n_pages: u32) {
        if n_pages < self.n_pages {
            self.tree.truncate(n_pages);
        }
        for (no, page) in pages.iter().filter(|(no, _)| no.0 <= n_pages) {
            self.tree.set(*no, page.clone());
        }
        self.n_pages = n_pages;
        self.changes = !pages.is_empty();
    }

    /// Takes the staged pages too, after [`Self::advance`]. They must stay staged until a database has this version, and
    /// has given it its store access.
    pub(super) fn take_staged(&mut self, staged: &StagedPages) {
        let mut pages = staged.tree();
        pages.truncate(self.n_pages);
        self.tree.overlay(pages);
        self.changes = true;
    }
}

/// The pages to prefetch when a sequential scan reaches page `no`. The range is usually empty.
pub fn prefetched_at(no: PageNo) -> Range<u32> {
    let ahead = |groups: u32| no.0.saturating_add(groups * PREFETCH_PAGES);
    if no.0.is_multiple_of(PREFETCH_PAGES) { ahead(1)..ahead(2) } else { 0..0 }
}

impl fmt::Debug for Version {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Version")
            .field("seq", &self.seq.0)
            .field("n_pages", &self.n_pages)
            .field("counter", &self.counter)
            .finish_non_exhaustive()
    }
}
