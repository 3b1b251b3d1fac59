//! The main database file of one connection: a pinned version, and a private write set on top of it.
//!
//! Invariants: a version is pinned while the lock is SHARED or more. A write set exists only while the write
//! lock is held. A page from [`MainFile::fetch`] stays alive and unchanged until the lock is released.

use std::ffi::CStr;
use std::sync::Arc;

use libsqlite3_sys as ffi;

use super::control::{Control, report_many_reads};
use super::erasure::Erasure;
use super::lending::Lending;
use super::visits::{Visit, Visits};
use super::write_set::{commit_bytes, fill, grow, locate, untouched};
use crate::base::{PageNo, memory};
use crate::pages::{Changes, PAGE_NO_MAX, Page, Version, View};
use crate::pages::{page1, pending_page};

/// An error code of SQLite.
pub(super) type Code = i32;

/// The offset and length of the bytes in page 1 that SQLite's pager reads to validate its cache.
const CACHE_CHECK: (u64, usize) = (24, 16);

/// Each time this many more pages have changed, the file checks whether the transaction can still be committed.
const PAGES_PER_CHECK: usize = 4096;

/// The memory that a commit takes for each page besides the page itself: for lists, for the log entry, and for a share
/// of a node of the version's tree.
const COMMIT_BYTES_PER_PAGE: usize = 256;

/// Commits of up to this many pages skip the check for free memory.
const SMALL_PAGES: usize = 4096;

/// SQLite's lock levels, in their order.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum Lock {
    None,
    Shared,
    Reserved,
    Pending,
    Exclusive,
}

impl Lock {
    pub(super) fn from_code(code: i32) -> Option<Self> {
        match code {
            ffi::SQLITE_LOCK_NONE => Some(Self::None),
            ffi::SQLITE_LOCK_SHARED => Some(Self::Shared),
            ffi::SQLITE_LOCK_RESERVED => Some(Self::Reserved),
            ffi::SQLITE_LOCK_PENDING => Some(Self::Pending),
            ffi::SQLITE_LOCK_EXCLUSIVE => Some(Self::Exclusive),
            _ => None,
        }
    }
}

/// The file's answer to a PRAGMA.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Answer {
    /// No answer: SQLite handles the PRAGMA itself.
    NotOurs,
    Row(&'static CStr),
    /// Done, without a row.
    Done,
    Error(&'static CStr),
}

pub(super) struct MainFile {
    control: Arc<Control>,
    /// The database's, which never changes. Each fetch needs it first.
    page_size: u32,
    lock: Lock,
    pin: Option<Arc<Version>>,
    holds_lock: bool,
    writes: Option<Changes>,
    erasure: Erasure,
    lending: Lending,
    visits: Visits,
    /// The highest change counter that the pager has seen or written.
    counter_seen: u64,
    /// The pager's cache has a change counter that does not match its content: make the next check fail.
    spoil: bool,
    mmap_limit: i64,
    /// Reads so far. They are reported each time that this wraps around.
    reads: u8,
}

impl MainFile {
    pub(super) fn new(control: Arc<Control>) -> Self {
        Self {
            page_size: control.database().page_size(),
            control,
            lock: Lock::None,
            pin: None,
            holds_lock: false,
            writes: None,
            erasure: Erasure::default(),
            lending: Lending::default(),
            visits: Visits::default(),
            counter_seen: 0,
            spoil: false,
            mmap_limit: 0,
            reads: 0,
        }
    }

    pub(super) fn page_size(&self) -> u32 {
        self.page_size
    }

    pub(super) fn pinned(&self) -> Option<Arc<Version>> {
        self.pin.clone()
    }

    // -- Locks ---------------------------------------------------------------------------------------------

    pub(super) fn lock(&mut self, level: Lock) -> Result<(), Code> {
        if level <= self.lock {
            return Ok(());
        }
        if self.pin.is_none() {
            let only = self.control.only_version();
            let pin = only.unwrap_or_else(|| self.control.database().pin(self.control.view()));
            self.control.note_pinned(&pin);
            self.pin = Some(pin);
            self.lock = Lock::Shared;
        }
        if level == Lock::Reserved {
            self.reserve()?;
        }
        self.lock = level;
        Ok(())
    }

    fn reserve(&mut self) -> Result<(), Code> {
        let database = self.control.database();
        let who = self.control.who();
        let Some(pin) = &self.pin else { return Err(ffi::SQLITE_IOERR_LOCK) };
        match database.reserve(who, pin) {
            Ok(()) => {
                self.holds_lock = true;
                self.control.note_lock(true);
                // The change counter that SQLite will write into page 1.
                self.counter_seen = self.counter_seen.max(pin.full_counter() + 1);
                Ok(())
            }
            Err(refusal) => {
                self.control.note_refusal(refusal);
                Err(refusal.code())
            }
        }
    }

    pub(super) fn unlock(&mut self, level: Lock) {
        if level >= self.lock {
            return;
        }
        if level <= Lock::Shared {
            self.writes = None;
            self.erasure = Erasure::default();
            self.control.set_deletes(false);
            if self.holds_lock {
                self.holds_lock = false;
                self.control.note_lock(false);
                self.control.database().release(self.control.who());
            }
        }
        if level == Lock::None {
            self.pin = None;
            self.lending = Lending::default();
            self.visits = Visits::default();
            self.control.note_unpinned();
        }
        self.lock = level;
    }

    // -- Reading -------------------------------------------------------------------------------------------

    /// Fills `out` from `offset` on. Returns whether all of it lies within the file; the rest is zeros.
    pub(super) fn read(&mut self, offset: u64, out: &mut [u8]) -> Result<bool, Code> {
        self.count_read();
        let unlocked;
        let version: &Version = match &self.pin {
            Some(pin) => pin,
            None => {
                unlocked = self.control.database().pin(View::Committed);
                &unlocked
            }
        };
        let len = out.len();
        let mut complete = true;
        let mut at = offset;
        let mut rest = &mut *out;
        while !rest.is_empty() {
            let (no, within) = locate(at, version.page_size());
            let part_len = rest.len().min((version.page_size() as usize).saturating_sub(within));
            let (part, next) = rest.split_at_mut(part_len);
            if self.erasure.is_deferred(no) {
                part.fill(0);
            } else {
                complete &= fill(version, self.writes.as_ref(), no, within, part)?;
            }
            self.control.note_page_read(no);
            at = at.saturating_add(part_len as u64);
            rest = next;
        }
        let counter = version.full_counter();
        let pinned = self.pin.is_some();
        if pinned && self.control.spoils_schema() {
            // The pager drops its cache before it reads that page, and again afterwards.
            self.spoil = true;
            if offset == 0 {
                page1::spoil_schema_cookie(out);
                self.control.note_schema_spoiled();
            }
        }
        if pinned && (offset, len) == CACHE_CHECK {
            self.answer_cache_check(counter, out);
        }
        self.counter_seen = self.counter_seen.max(counter);
        Ok(complete)
    }

    fn count_read(&mut self) {
        self.reads = self.reads.wrapping_add(1);
        if self.reads == 0 {
            report_many_reads();
        }
    }

    /// The pager compares these bytes with the last ones that it read, and drops its cache when they differ.
    fn answer_cache_check(&mut self, counter: u64, out: &mut [u8]) {
        self.spoil |= self.looks_unchanged(counter);
        if self.spoil
            && let Some(first) = out.first_mut()
        {
            *first ^= 0x80;
        }
        self.spoil = false;
    }

    /// Whether a new counter looks like the last one that the pager read, or like the one before. Its cache
    /// has the latter if it did not commit then. The pager sees only 32 bits, so this happens after very many
    /// versions.
    fn looks_unchanged(&self, counter: u64) -> bool {
        let passed = counter.saturating_sub(self.counter_seen);
        passed > 0 && passed.saturating_add(1) & u64::from(u32::MAX) <= 1
    }

    pub(super) fn size(&self) -> u64 {
        let n_pages = match (&self.writes, &self.pin) {
            (Some(writes), _) => writes.n_pages,
            (None, Some(pin)) => pin.n_pages(),
            (None, None) => self.control.database().pin(View::Committed).n_pages(),
        };
        u64::from(n_pages) * u64::from(self.page_size())
    }

    /// Lends a page of the pinned version in place, until the lock is released. `None` means that SQLite reads it
    /// instead.
    ///
    /// SQLite looks for changed pages in its own cache first. Those that it has written here are not lent.
    pub(super) fn fetch(&mut self, offset: u64, len: usize) -> Option<&[u8]> {
        self.count_read();
        let page_size = self.page_size();
        let (no, within) = locate(offset, page_size);
        let is_written = |(writes, no): (&Changes, PageNo)| no.0 > writes.n_pages || writes.contains(no);
        if self.writes.as_ref().zip(no).is_some_and(is_written) || self.erasure.is_deferred(no) {
            return None;
        }
        match self.visits.count(self.control.read_epoch(), no?, page_size) {
            Visit::Unknown => self.control.note_page_read(no),
            Visit::Repeated => {}
            Visit::Hot => {
                self.control.note_hot_page();
                return None;
            }
        }
        self.lending.lend(self.pin.as_ref()?, no?)?.get(within..within.checked_add(len)?)
    }

    /// Returns a lent page, by its address in memory.
    pub(super) fn unfetch(&mut self, address: usize) {
        self.lending.take_back(address);
    }

    /// Returns the limit that SQLite set for fetching, and sets a new one unless it is negative.
    pub(super) fn mmap_limit(&mut self, new: i64) -> i64 {
        let old = self.mmap_limit;
        if new >= 0 {
            self.mmap_limit = new;
            self.control.note_fetches(new > 0);
        }
        old
    }

    // -- Writing -------------------------------------------------------------------------------------------

    pub(super) fn write(&mut self, offset: u64, bytes: &[u8]) -> Result<(), Code> {
        let (true, Some(pin)) = (self.holds_lock, &self.pin) else { return Err(ffi::SQLITE_IOERR_WRITE) };
        let size = pin.page_size();
        let writes = self.writes.get_or_insert_with(|| untouched(pin));
        let before = writes.count();
        let mut at = offset;
        let mut rest = bytes;
        while !rest.is_empty() {
            let (no, within) = locate(at, size);
            let no = no.ok_or(ffi::SQLITE_FULL)?;
            let part_len = rest.len().min((size as usize).saturating_sub(within));
            let (part, next) = rest.split_at_checked(part_len).ok_or(ffi::SQLITE_IOERR_WRITE)?;
            let page = if part.len() == size as usize {
                Page::from_slice(part)
            } else {
                let mut whole = vec![0; size as usize];
                if !self.erasure.is_deferred(Some(no)) {
                    let _complete = fill(pin, Some(writes), Some(no), 0, &mut whole)?;
                }
                whole.iter_mut().skip(within).zip(part).for_each(|(to, from)| *to = *from);
                Page::from_slice(&whole)
            };
            // A page that replaces one of this transaction takes no more memory, and SQLite needs it to roll
            // back.
            let is_first = || !writes.contains(no);
            if memory::is_short() && is_first() && !self.erasure.is_deferred(Some(no)) {
                return Err(ffi::SQLITE_IOERR_NOMEM);
            }
            // A rollback brings back the pages that were erased.
            let is_restored = self.erasure.remove(no)
                && pin.has_image(no, page.as_slice())
                && !self.erasure.is_blanked(no, pin);
            let is_erased = || no.0 <= pin.n_pages().min(writes.n_pages) && page.is_zeroed() && is_first();
            let is_left_out = is_restored || (is_erased() && self.erasure.defers(no, &self.control));
            // The lock page has a page number, but is never stored.
            if !is_left_out && no != pending_page(size) {
                grow(writes, pin, no.0);
                // The rollback of a large transaction must not stage all its pages once more.
                let is_unchanged =
                    writes.is_staged() && no != PageNo(1) && pin.has_unlikely_image(no, page.as_slice());
                if is_unchanged && !self.erasure.is_blanked(no, pin) {
                    writes.remove(no);
                } else {
                    writes.insert(no, page);
                }
            }
            at = at.saturating_add(part_len as u64);
            rest = next;
        }
        // A transaction that cannot be committed must fail early, not after minutes. The rollback that
        // follows adds a few pages: it is far from the next check.
        let is_due = before / PAGES_PER_CHECK < writes.count() / PAGES_PER_CHECK;
        writes.limit_memory(self.control.database()).map_err(|denied| self.control.deny(denied))?;
        if is_due {
            self.check_writes()?;
        }
        Ok(())
    }

    pub(super) fn truncate(&mut self, bytes: u64) -> Result<(), Code> {
        let (true, Some(pin)) = (self.holds_lock, &self.pin) else { return Err(ffi::SQLITE_IOERR_TRUNCATE) };
        let n_pages = u32::try_from(bytes.div_ceil(u64::from(pin.page_size())));
        let n_pages = n_pages.ok().filter(|n| *n <= PAGE_NO_MAX).ok_or(ffi::SQLITE_FULL)?;
        let writes = self.writes.get_or_insert_with(|| untouched(pin));
        if n_pages < writes.n_pages {
            writes.truncate(n_pages);
            self.erasure.truncate(n_pages);
        } else {
            grow(writes, pin, n_pages);
        }
        Ok(())
    }

    /// The last moment to refuse the commit.
    pub(super) fn before_commit(&mut self) -> Result<(), Code> {
        if let Some((pin, writes)) = self.pin.as_ref().zip(self.writes.as_mut()) {
            self.erasure.settle(pin, writes);
        }
        self.check_writes()?;
        let Some((pin, writes)) = self.pin.as_ref().zip(self.writes.as_mut()) else { return Ok(()) };
        writes.spill().map_err(|denied| self.control.deny(denied))?;
        if writes.n_pages <= pin.n_pages() {
            return Ok(());
        }
        let bytes = commit_bytes(pin, writes.n_pages, writes.numbers());
        self.control.check_commit(bytes.map_err(|denied| self.control.deny(denied))?)
    }

    /// Checks the pages written so far. SQLite may still have others in its cache.
    fn check_writes(&self) -> Result<(), Code> {
        let (true, Some(writes)) = (self.holds_lock, &self.writes) else { return Ok(()) };
        // SQL can write raw pages where SQLite has `sqlite_dbpage`. Without this header no snapshot could be read.
        if writes.first().is_some_and(|first| page1::check_format(first.as_slice()).is_err()) {
            return Err(ffi::SQLITE_CORRUPT);
        }
        let held = writes.count_in_memory();
        if held > SMALL_PAGES && !memory::has_room(held.saturating_mul(COMMIT_BYTES_PER_PAGE)) {
            return Err(ffi::SQLITE_IOERR_NOMEM);
        }
        self.control.check_commit(writes.count() as u64 * u64::from(self.page_size()))
    }

    /// The commit point. It cannot fail: SQLite already considers the transaction committed.
    pub(super) fn commit(&mut self) {
        if !self.holds_lock {
            return;
        }
        let Some(pin) = &self.pin else { return };
        let pin = Arc::clone(pin);
        let database = self.control.database();
        let who = self.control.who();
        // With other changes in the transaction the deletion is ignored, as C does.
        let unchanged = self.writes.as_ref().is_none_or(|w| w.count() == 0 && w.n_pages == pin.n_pages());
        if self.control.deletes() && unchanged {
            // The pin stays: SQLite's cache holds the old content until the lock is released.
            let version = database.publish_delete(who, pin);
            self.control.note_published(&version);
            self.control.note_renumbered(version.seq());
            self.control.set_deletes(false);
            self.writes = None;
            self.spoil = true;
            return;
        }
        let Some(writes) = self.writes.take_if(|w| w.count() > 0 || w.n_pages != pin.n_pages()) else {
            return;
        };
        let written = writes.first().map(|page| page1::counter(page.as_slice()));
        self.lending.handle_commit(&pin);
        // The store reuses the nodes of a version without other users, so the pin is dropped first.
        self.pin = None;
        let version = database.publish(who, pin, writes);
        self.spoil |= std::mem::take(&mut self.erasure).has_deferred() || written != Some(version.counter());
        self.counter_seen = self.counter_seen.max(version.full_counter());
        self.control.note_pinned(&version);
        self.control.note_published(&version);
        self.pin = Some(version);
    }

    // -- PRAGMA --------------------------------------------------------------------------------------------

    pub(super) fn pragma(&mut self, name: &[u8], value: Option<&[u8]>) -> Answer {
        let is = |other: &[u8]| value.is_none() && name.eq_ignore_ascii_case(other);
        if is(b"journal_mode") {
            Answer::Row(c"wal")
        } else if is(b"delete_database") {
            if self.writes.is_some() {
                // Only a transaction that is larger than the cache has written something here.
                Answer::Error(c"PRAGMA delete_database must be the only statement run in the transaction.")
            } else if self.holds_lock {
                self.control.set_deletes(true);
                Answer::Done
            } else {
                Answer::Error(
                    c"PRAGMA delete_database must be run in a write transaction. Use BEGIN IMMEDIATE to start one.",
                )
            }
        } else {
            Answer::NotOurs
        }
    }
}

impl Drop for MainFile {
    fn drop(&mut self) {
        self.unlock(Lock::None);
    }
}
