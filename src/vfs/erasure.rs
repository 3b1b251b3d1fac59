//! Erasure of deleted data, where SQLite is built with `secure_delete` on.
//!
//! SQLite then overwrites each page that a transaction frees. If all of those went to the log, a DROP TABLE would write
//! the whole table again. So beyond [`ERASED_BYTES_MAX`] only their numbers are kept, and they read as zeros. The commit
//! leaves out those that are leaves of the freelist, which by SQLite's file format hold no information. Dumps blank them.

use std::collections::BTreeSet;

use super::control::Control;
use super::write_set::fill;
use crate::base::PageNo;
use crate::base::limits::ERASED_BYTES_MAX;
use crate::pages::{Changes, Freelist, Page, Version, page1};

/// The pages of the pinned version that one transaction has overwritten with zeros.
#[derive(Default)]
pub(super) struct Erasure {
    /// The size of the erased pages that went into the write set, in bytes.
    written: u64,
    /// The erased pages that were kept out of the write set.
    deferred: BTreeSet<PageNo>,
    /// The free pages of the pinned version, once they were needed.
    free: Option<Box<Freelist>>,
}

impl Erasure {
    /// Handles the zeroing of a page that is not in the write set. Returns whether it is kept out, which happens once
    /// erased pages exceed the limit, or a quarter of the largest allowed transaction.
    pub(super) fn defers(&mut self, no: PageNo, control: &Control) -> bool {
        let fits = |bytes| control.database().check_commit(control.who(), bytes).is_ok();
        if control.erases_all() || (self.written <= ERASED_BYTES_MAX && fits(4 * self.written)) {
            self.written += u64::from(control.database().page_size());
            return false;
        }
        self.deferred.insert(no);
        true
    }

    pub(super) fn is_deferred(&self, no: Option<PageNo>) -> bool {
        no.is_some_and(|no| self.deferred.contains(&no))
    }

    pub(super) fn has_deferred(&self) -> bool {
        !self.deferred.is_empty()
    }

    /// Records that the page is written again. Returns whether it was deferred.
    pub(super) fn remove(&mut self, no: PageNo) -> bool {
        self.deferred.remove(&no)
    }

    /// Whether a copy of the pinned version may have this page blanked. A transaction that takes such a page into use must
    /// log it even if it writes the image that the page has.
    pub(super) fn is_blanked(&mut self, no: PageNo, pin: &Version) -> bool {
        let image = |no| Some(pin.read(no).ok()??.as_slice().to_vec());
        self.free.get_or_insert_with(|| Box::new(Freelist::read_from(pin.n_pages(), image))).contains(no)
    }

    pub(super) fn truncate(&mut self, n_pages: u32) {
        self.deferred.retain(|no| no.0 <= n_pages);
    }

    /// Moves the deferred pages whose content matters into the write set. Call it once SQLite has written all pages of
    /// its commit.
    pub(super) fn settle(&mut self, pin: &Version, writes: &mut Changes) {
        if self.deferred.is_empty() {
            return;
        }
        // With `auto_vacuum`, SQLite truncates the file to the size in its header afterwards.
        let first = writes.first();
        let n_pages = first.map_or(writes.n_pages, |first| page1::page_count(first.as_slice()));
        let freelist = Freelist::read_from(n_pages, |no| {
            let mut image = vec![0; pin.page_size() as usize];
            (self.deferred.contains(&no) || fill(pin, Some(writes), Some(no), 0, &mut image) == Ok(true))
                .then_some(image)
        });
        let zeros = Page::zeroed(pin.page_size());
        self.deferred.retain(|no| {
            let is_unused = no.0 > n_pages || freelist.is_leaf(*no);
            if !is_unused {
                writes.insert(*no, zeros.clone());
            }
            is_unused
        });
    }
}
