//! Main file of one SQLite connection: what SQLite reads and writes, at the leader or on the local node.
//!
//! This file has the reads and writes; `locks`, `commit` and `pragmas` have SQLite's other calls. The remaining modules
//! each own a part of the state, and do not know [`MainFile`].

mod busy;
mod commit;
mod convert;
mod exclusive;
mod failures;
mod locks;
mod pragmas;
mod schema_continuity;
mod shown;
mod source;
mod transaction;
mod writes;

use std::borrow::Cow;

use dqlite_formats::btree::header::{self, field};

use crate::base::error::{VfsError, code};
use crate::base::messages;
use crate::stubs::target::Target;
use busy::BusyWait;
use exclusive::Exclusive;
use failures::Failures;
pub use failures::try_hold_connections;
use locks::KnownWrites;
pub use pragmas::Answer;
use shown::ShownHeader;
use source::Source;
pub use transaction::Lock;
use transaction::Transaction;
use writes::Writes;

/// Offset and length of SQLite's read when it opens a file, and of the one that checks its cache in each transaction.
const READ_AT_OPEN: (u64, usize) = (0, header::BYTES);
const CACHE_CHECK: (u64, usize) = (header::COUNTER as u64, 16);

pub struct MainFile {
    source: Source,
    page_size: u32,
    transaction: Transaction,
    shown: ShownHeader,
    failures: Failures,
    busy: BusyWait,
    known_writes: KnownWrites,
    /// SQLite takes no locks: `immutable=1` or `nolock=1`.
    is_lockless: bool,
    /// The journal mode that we report without SQLite using it. `None` if SQLite's real mode is reported.
    journal_mode: Option<&'static str>,
    /// Set while `PRAGMA locking_mode=EXCLUSIVE` is in effect.
    exclusive: Option<Exclusive>,
}

impl MainFile {
    pub fn open(target: &Target) -> Result<Self, VfsError> {
        let source = Source::open(target)?;
        Ok(Self {
            page_size: source.version().map_or(4096, |version| version.page_size),
            source,
            transaction: Transaction::None,
            shown: ShownHeader::default(),
            failures: Failures::default(),
            busy: BusyWait::new(target.wait),
            known_writes: KnownWrites::default(),
            is_lockless: false,
            journal_mode: Some("wal"),
            exclusive: None,
        })
    }

    pub fn close(mut self) {
        self.unlock(Lock::None);
        self.source.close();
    }

    /// SQLite will take no locks on this file.
    pub fn set_lockless(&mut self) {
        self.is_lockless = true;
    }

    /// SQLite announces that this transaction is a VACUUM.
    pub fn note_vacuum(&mut self) -> Result<(), VfsError> {
        self.lock_if_lockless(Lock::Reserved)?;
        if let Transaction::Writing(writes) = &mut self.transaction {
            writes.note_vacuum();
        }
        Ok(())
    }

    pub fn note_journal(&mut self) {
        if let Transaction::Writing(writes) = &mut self.transaction {
            writes.note_journal();
        }
    }

    /// The file's journal could not be read or written.
    pub fn note_journal_failure(&mut self, error: &VfsError) {
        self.log_if_full(error);
        self.failures.note_statement_failure(error);
    }

    /// SQLite's own message does not say which disk is full.
    fn log_if_full(&self, error: &VfsError) {
        if error.code == code::FULL {
            messages::print(format_args!("{:?}: {}", self.source.target().database, error.text));
        }
    }

    pub fn is_read_only(&self) -> bool {
        self.source.target().is_read_only
    }

    /// Records a failure for `PRAGMA dqlite_status`, and returns the code to report to SQLite.
    pub fn note_failure(&mut self, error: &VfsError) -> i32 {
        self.failures.report(error, &self.transaction)
    }

    /// Called at the end of each call of SQLite. If that has failed a write, and the program `may_discard` the result,
    /// this logs the failure and has it repeated.
    pub fn note_return(&mut self, may_discard: impl FnOnce() -> bool) {
        if self.failures.take_write_failure() && may_discard() {
            messages::print(format_args!(
                "{:?}: a write with RETURNING or to a blob has failed outside a transaction: {}. Bindings may discard \
                 that error, so the connection's next statement fails too",
                self.source.target().database,
                self.failures.text()
            ));
            self.failures.repeat();
        }
    }

    /// Whether the database has only the page that a new one has.
    pub fn is_empty(&self) -> bool {
        self.source.version().is_some_and(|version| version.is_empty())
    }

    fn n_stored_pages(&self) -> u32 {
        self.source.version().map_or(0, |version| version.n_pages)
    }

    fn n_pages(&self) -> u32 {
        self.transaction.writes().map_or_else(|| self.n_stored_pages(), Writes::n_pages)
    }

    pub fn size(&mut self) -> Result<u64, VfsError> {
        self.lock_if_lockless(Lock::Shared)?;
        Ok(u64::from(self.n_pages()) * u64::from(self.page_size))
    }

    /// Fills `out` from `offset` on. Returns whether all of it lies within the file; the rest is zeros.
    pub fn read(&mut self, offset: u64, out: &mut [u8]) -> Result<bool, VfsError> {
        self.source.leader().note_use();
        // Without locks, the cache check is the only sign that SQLite is beginning a transaction.
        if self.is_lockless && (offset, out.len()) == CACHE_CHECK {
            self.unlock(Lock::None);
        }
        if (offset, out.len()) != READ_AT_OPEN {
            self.lock_if_lockless(Lock::Shared)?;
        }
        // SQLite reads only page 1 before it asks for the write lock. If it reads further, the statement must
        // be writing some other database, and does not need our write lock.
        if self.transaction.lock() == Lock::Shared && offset >= u64::from(self.page_size) {
            self.end_write()?;
        }
        if self.transaction.lock() > Lock::None && self.source.version().is_none() {
            return Err(VfsError::new(code::IOERR, "the version that was read is lost with its leader"));
        }
        // SQLite has kept its lock after a converted commit, so its cached pages no longer match the stored
        // ones.
        if matches!(self.transaction, Transaction::Unreadable) {
            return Err(VfsError::new(
                code::IOERR,
                "the pages have changed under SQLite's lock: reopen the database",
            ));
        }
        self.read_pages(offset, out)
    }

    fn read_pages(&mut self, offset: u64, out: &mut [u8]) -> Result<bool, VfsError> {
        let size = self.page_size as usize;
        let n_pages = self.n_pages();
        let mut at = offset;
        let mut rest = out;
        let mut complete = true;
        while !rest.is_empty() {
            let (page, within) = self.locate(at);
            let count = rest.len().min(size - within);
            let (part, next) = rest.split_at_mut(count);
            match page.filter(|page| *page <= n_pages) {
                None => {
                    part.fill(0);
                    complete = false;
                }
                Some(page) => {
                    let image = self.image(page)?;
                    part.copy_from_slice(part_of(&image, page, within..within + count)?);
                    if page == 1 {
                        let cookie = field(&image, header::COOKIE);
                        self.show_header(part, within, cookie);
                    }
                }
            }
            at = at.saturating_add(count as u64);
            rest = next;
        }
        Ok(complete)
    }

    fn show_header(&mut self, part: &mut [u8], within: usize, cookie: u32) {
        if self.source.take_schema_doubt() {
            self.shown.doubt_schema();
        }
        let is_written = self.transaction.writes().is_some_and(|writes| writes.first().is_some());
        self.shown.show(part, within, (!is_written).then_some(cookie));
    }

    /// The page that contains a file offset, and the offset within that page.
    fn locate(&self, offset: u64) -> (Option<u32>, usize) {
        let size = u64::from(self.page_size);
        let within = usize::try_from(offset % size).unwrap_or_default();
        (u32::try_from(offset / size + 1).ok(), within)
    }

    fn image(&mut self, page: u32) -> Result<Cow<'_, [u8]>, VfsError> {
        static ZEROS: [u8; 65536] = [0; 65536];
        match self.transaction.writes().map(|writes| writes.get(page)).transpose()? {
            Some(Some(written)) => Ok(written),
            Some(None) if page > self.n_stored_pages() => Ok(Cow::Borrowed(&ZEROS)),
            Some(None) | None => self.source.page(page).map(Cow::Borrowed),
        }
    }

    pub fn write(&mut self, offset: u64, bytes: &[u8]) -> Result<(), VfsError> {
        if self.transaction.ignores_writes() {
            return Ok(());
        }
        self.source.leader().note_use();
        self.lock_if_lockless(Lock::Reserved)?;
        if !self.transaction.has_write_lock() {
            // After the restore of an empty file with larger pages, SQLite pads this one to the size of such a page.
            if offset >= self.size()? && bytes.iter().all(|byte| *byte == 0) {
                return Ok(());
            }
            let text = "a write without the write lock: an attached stub cannot have locking_mode=EXCLUSIVE of a local \
                        main database";
            return Err(VfsError::new(code::IOERR, text));
        }
        let (page, within) = self.locate(offset);
        let size = self.page_size as usize;
        let page = match page {
            Some(page) if within + bytes.len() <= size => page,
            _ => return Err(VfsError::new(code::IOERR, "expected a write within one page")),
        };
        if bytes.len() == size {
            return self.write_page(page, bytes);
        }
        let mut image = vec![0; size];
        let _complete = self.read_pages(offset - within as u64, &mut image)?;
        image.iter_mut().skip(within).zip(bytes).for_each(|(to, from)| *to = *from);
        self.write_page(page, &image)
    }

    fn write_page(&mut self, page: u32, image: &[u8]) -> Result<(), VfsError> {
        let Transaction::Writing(writes) = &mut self.transaction else { return Err(not_writing()) };
        let written = writes.insert(page, image, self.page_size);
        if written.is_err() {
            self.transaction = Transaction::Abandoned(std::mem::take(writes));
        }
        written.inspect_err(|error| self.log_if_full(error))
    }

    pub fn truncate(&mut self, bytes: u64) -> Result<(), VfsError> {
        let n_pages = u32::try_from(bytes.div_ceil(u64::from(self.page_size))).unwrap_or(u32::MAX);
        // SQLite truncates the file after a commit, but our commit has already done that.
        if n_pages >= self.n_pages() || self.transaction.ignores_writes() {
            return Ok(());
        }
        let Transaction::Writing(writes) = &mut self.transaction else { return Err(not_writing()) };
        writes.truncate(n_pages);
        Ok(())
    }
}

fn not_writing() -> VfsError {
    VfsError::new(code::IOERR, "expected a write transaction")
}

/// Returns a range of a page. A short page is an error: if we padded it, SQLite would write the zeros back
/// with its next change to the page.
fn part_of(image: &[u8], page: u32, range: std::ops::Range<usize>) -> Result<&[u8], VfsError> {
    let expected = range.end;
    let found = image.len();
    let text = || format!("expected at least {expected} bytes of page {page}, found {found}");
    image.get(range).ok_or_else(|| VfsError::new(code::IOERR, text()))
}

#[cfg(test)]
mod tests;
