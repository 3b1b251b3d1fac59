//! Main file of one SQLite connection: what SQLite reads and writes, over a link to the leader or on the own node.
//!
//! Invariants: SQLite writes only with the write lock. The change counter that it is shown never names two contents,
//! and grows when the version in hand is not the one that it saw last.

mod convert;
mod deletion;
mod exclusive;
mod lineage;
mod local;
mod locks;
mod pragmas;
mod siblings;
mod source;

use std::collections::BTreeMap;

use dqlite_btree::header::{self, field};

use crate::cookie::Cookie;
use crate::link::{Link, Probe};
use crate::trouble::{self, Trouble, code};
use exclusive::Exclusive;
use lineage::Lineage;
use local::LocalReads;
pub use pragmas::Answer;
use siblings::Siblings;

/// The largest transaction, in bytes: leaders close the connection of a longer request. On 32 bits there are no
/// addresses for so many pages and their request.
const COMMIT_BYTES_MAX: usize = if usize::BITS == 32 { 1 << 29 } else { 1 << 30 };

/// Offset and length of SQLite's read when it opens a file, and of the one that checks its cache in each transaction.
const READ_AT_OPEN: (u64, usize) = (0, header::BYTES);
const CACHE_CHECK: (u64, usize) = (header::COUNTER as u64, 16);

/// SQLite's lock levels, in their order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Lock {
    None,
    Shared,
    Reserved,
}

/// What the statement that asks for a lock is going to do.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Intent {
    Read,
    /// It is the first read of an explicit transaction, which may write later.
    Deferred,
    Write {
        /// It commits by itself, and returns no row before that.
        shows_no_row: bool,
    },
}

/// The program that runs SQLite.
pub trait Program {
    /// What its running statement is going to do.
    fn intent(&self) -> Intent;

    /// Asks its busy handler whether to go on waiting; false if it has none.
    fn busy(&mut self) -> bool;

    /// Tells whether a statement is running, until the write lock is given up.
    fn probe(&self) -> Probe;

    /// A number for its SQLite connection, if that is known.
    fn connection(&self) -> Option<usize> {
        None
    }
}

/// Pages that the transaction has written.
struct Writes {
    pages: BTreeMap<u32, Box<[u8]>>,
    n_pages: u32,
}

pub struct MainFile {
    link: Option<Link>,
    local: LocalReads,
    /// The last transaction that read first went on to write.
    has_upgraded: bool,
    page_size: u32,
    lock: Lock,
    /// Whether this transaction has the write lock.
    writer: bool,
    writes: Option<Writes>,
    /// Nobody needs what SQLite writes until the transaction ends: old pages after a commit that failed or became too
    /// large, and zeros where the file looks too short, since a commit was converted or its version is lost with its
    /// leader.
    ignores_writes: bool,
    /// The transaction is a VACUUM.
    is_vacuum: bool,
    counter: u32,
    /// The version for which `counter` stands.
    seen: Option<(u64, u64)>,
    cookie: Cookie,
    lineage: Lineage,
    /// Whether the program has a busy handler that ever said to go on.
    has_handler: bool,
    /// A failure that SQLite had no way to report: the next transaction fails with it.
    unreported: Option<Trouble>,
    /// The last failure that SQLite was told, and whether it ended the open transaction: later ones follow from it.
    failure: (String, bool),
    siblings: Siblings,
    is_read_only: bool,
    /// SQLite takes no locks: `immutable=1` or `nolock=1`.
    is_lockless: bool,
    /// Whether the link watches the write transaction.
    is_watched: bool,
    /// The journal mode that is only answered; `None` for one that SQLite really has.
    journal_mode: Option<&'static str>,
    /// With `PRAGMA locking_mode=EXCLUSIVE`.
    exclusive: Option<Exclusive>,
    /// From `PRAGMA delete_database` to the end of its transaction.
    deletion_mark: Option<u32>,
}

impl MainFile {
    /// Opens the file that the link leads to.
    pub fn new(link: Link) -> Self {
        let page_size = link.version().map_or(4096, |version| version.page_size);
        Self {
            is_read_only: link.target().is_read_only,
            link: Some(link),
            local: LocalReads::default(),
            has_upgraded: false,
            page_size,
            lock: Lock::None,
            writer: false,
            writes: None,
            ignores_writes: false,
            is_vacuum: false,
            counter: 0,
            seen: None,
            cookie: Cookie::default(),
            lineage: Lineage::default(),
            has_handler: false,
            unreported: None,
            failure: (String::new(), false),
            siblings: Siblings::default(),
            is_lockless: false,
            is_watched: false,
            journal_mode: Some("wal"),
            exclusive: None,
            deletion_mark: None,
        }
    }

    /// SQLite will take no locks on this file.
    pub fn set_lockless(&mut self) {
        self.is_lockless = true;
    }

    /// SQLite announces that this transaction is a VACUUM.
    pub fn note_vacuum(&mut self) {
        self.is_vacuum = true;
    }

    pub fn is_read_only(&self) -> bool {
        self.is_read_only
    }

    /// SQLite is told of a failure, with the returned code: `PRAGMA dqlite_status` has its reason.
    pub fn note_failure(&mut self, trouble: &Trouble) -> i32 {
        let is_partly_committed = self.lock == Lock::Reserved && self.siblings.has_committed();
        let reported = if is_partly_committed { code::IN_DOUBT } else { trouble.code };
        self.siblings.note_failure(reported, self.failure.1);
        if !self.failure.1 {
            self.failure = (trouble.text.clone(), reported & 0xff != code::BUSY);
        }
        reported
    }

    fn link(&mut self) -> Result<&mut Link, Trouble> {
        self.link.as_mut().ok_or_else(|| Trouble::new(code::IOERR, "the database is closed"))
    }

    fn n_pages(&self) -> u32 {
        let below = || self.version().map_or(0, |version| version.n_pages);
        self.writes.as_ref().map_or_else(below, |writes| writes.n_pages)
    }

    pub fn size(&mut self) -> Result<u64, Trouble> {
        self.lock_unasked(Lock::Shared)?;
        Ok(u64::from(self.n_pages()) * u64::from(self.page_size))
    }

    // -- Reading and writing -------------------------------------------------------------------------------------------

    /// Fills `out` from `offset` on. Returns whether all of it lies within the file; the rest is zeros.
    pub fn read(&mut self, offset: u64, out: &mut [u8]) -> Result<bool, Trouble> {
        self.link()?.note_use();
        // Without locks, only the check of its cache shows that SQLite begins a transaction.
        if self.is_lockless && (offset, out.len()) == CACHE_CHECK {
            self.unlock(Lock::None);
        }
        if (offset, out.len()) != READ_AT_OPEN {
            self.lock_unasked(Lock::Shared)?;
        }
        // SQLite asks for the lock to write after it has read page 1 alone: this statement writes another database.
        if self.lock == Lock::Shared && offset >= u64::from(self.page_size) {
            self.end_write()?;
        }
        if self.lock > Lock::None && self.version().is_none() {
            return Err(Trouble::new(code::IOERR, "the version that was read is lost with its leader"));
        }
        // SQLite has kept its lock after a converted commit, and with it pages that fit the stored ones no more.
        if self.ignores_writes && self.seen.is_none() {
            return Err(Trouble::new(
                code::IOERR,
                "the pages have changed under SQLite's lock: reopen the database",
            ));
        }
        self.read_pages(offset, out)
    }

    fn read_pages(&mut self, offset: u64, out: &mut [u8]) -> Result<bool, Trouble> {
        let (size, n_pages, counter) = (self.page_size as usize, self.n_pages(), self.counter);
        let (mut at, mut rest, mut complete) = (offset, out, true);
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
                    part.copy_from_slice(part_of(image, page, within..within + count)?);
                    if page == 1 {
                        let cookie = field(image, header::COOKIE);
                        let is_written = self.writes.as_ref().is_some_and(|it| it.pages.contains_key(&1));
                        let cookie = if is_written { cookie } else { self.cookie.show(cookie) };
                        header::present(part, within, counter);
                        header::overlay(part, within, header::COOKIE, &cookie.to_be_bytes());
                    }
                }
            }
            (at, rest) = (at.saturating_add(count as u64), next);
        }
        Ok(complete)
    }

    /// The page at an offset, and the place within it.
    fn locate(&self, offset: u64) -> (Option<u32>, usize) {
        let size = u64::from(self.page_size);
        let within = usize::try_from(offset % size).unwrap_or_default();
        (u32::try_from(offset / size + 1).ok(), within)
    }

    fn image(&mut self, page: u32) -> Result<&[u8], Trouble> {
        static ZEROS: [u8; 65536] = [0; 65536];
        let below = self.version().map_or(0, |version| version.n_pages);
        if self.writes.as_ref().is_some_and(|writes| writes.pages.contains_key(&page)) {
            let written = self.writes.as_ref().and_then(|writes| writes.pages.get(&page));
            return Ok(written.ok_or_else(|| Trouble::new(code::IOERR, "a written page is missing"))?);
        }
        if page > below && self.writes.is_some() {
            return Ok(&ZEROS);
        }
        self.stored_image(page)
    }

    pub fn write(&mut self, offset: u64, bytes: &[u8]) -> Result<(), Trouble> {
        if self.ignores_writes {
            return Ok(());
        }
        self.link()?.note_use();
        self.lock_unasked(Lock::Reserved)?;
        if !self.writer {
            // After the restore of an empty file with larger pages, SQLite pads this one to the size of such a page.
            if offset >= self.size()? && bytes.iter().all(|byte| *byte == 0) {
                return Ok(());
            }
            let text = "a write without the write lock: an attached stub cannot have locking_mode=EXCLUSIVE of a local \
                        main database";
            return Err(Trouble::new(code::IOERR, text));
        }
        let (page, within) = self.locate(offset);
        let size = self.page_size as usize;
        let (Some(page), true) = (page, within + bytes.len() <= size) else {
            return Err(Trouble::new(code::IOERR, "a write within one page expected"));
        };
        let image = if bytes.len() == size {
            Box::from(bytes)
        } else {
            let mut image = vec![0; size];
            let _complete = self.read_pages(offset - within as u64, &mut image)?;
            image.iter_mut().skip(within).zip(bytes).for_each(|(to, from)| *to = *from);
            image.into_boxed_slice()
        };
        let lock_page = header::pending_page(self.page_size);
        let writes = self.writes();
        // Pages that were cut off before come back as zeros. The lock page exists in the numbering only.
        let old_end = writes.n_pages;
        for between in (old_end.saturating_add(1)..page).filter(|between| *between != lock_page) {
            writes.pages.insert(between, vec![0; size].into());
        }
        writes.pages.insert(page, image);
        writes.n_pages = old_end.max(page);
        if writes.pages.len() * (size + size_of::<u32>()) >= COMMIT_BYTES_MAX {
            self.ignores_writes = true;
            let text = format!("less than {COMMIT_BYTES_MAX} bytes in one transaction expected, found more");
            return Err(Trouble::new(code::FULL, text));
        }
        Ok(())
    }

    fn writes(&mut self) -> &mut Writes {
        let n_pages = self.n_pages();
        self.writes.get_or_insert_with(|| Writes { pages: BTreeMap::new(), n_pages })
    }

    pub fn truncate(&mut self, bytes: u64) -> Result<(), Trouble> {
        let n_pages = u32::try_from(bytes.div_ceil(u64::from(self.page_size))).unwrap_or(u32::MAX);
        if n_pages == self.n_pages() || self.ignores_writes {
            return Ok(());
        }
        if !self.writer {
            // SQLite cuts the file once more after the commit, which has done so.
            return if n_pages < self.n_pages() {
                Err(Trouble::new(code::IOERR, "a write transaction expected"))
            } else {
                Ok(())
            };
        }
        self.cut(n_pages);
        Ok(())
    }

    fn cut(&mut self, n_pages: u32) {
        let writes = self.writes();
        let _behind_the_end = writes.pages.split_off(&n_pages.saturating_add(1));
        writes.n_pages = writes.n_pages.min(n_pages);
    }

    // -- Commit --------------------------------------------------------------------------------------------------------

    /// SQLite has written all pages of a transaction, or of its rollback.
    pub fn commit(&mut self, program: &dyn Program) -> Result<(), Trouble> {
        let committed = self.commit_writes(program);
        if self.is_lockless && committed.is_ok() && self.writer {
            self.unlock(Lock::Shared);
        }
        committed
    }

    fn commit_writes(&mut self, program: &dyn Program) -> Result<(), Trouble> {
        // Fails the rollback, so that SQLite drops its cache: with several databases, that may still have the new pages.
        if self.ignores_writes {
            return Err(Trouble::new(code::IOERR, "a rollback after the commit"));
        }
        let (true, Some(writes)) = (self.writer, &self.writes) else { return Ok(()) };
        let Some(first) = writes.pages.get(&1) else { return Ok(()) };
        let counter = field(first, header::COUNTER);
        // A rollback writes the old pages back, with the old counter.
        if counter == self.counter {
            return Ok(());
        }
        // SQLite has only "disk I/O error" for a failure, and no retry helps.
        let converted = convert::convert(writes, self.page_size, self.is_vacuum)
            .inspect_err(|it| trouble::print(&it.text))?;
        let is_converted = converted.is_some();
        // After a restore from a file in WAL mode: with that page 1 in its cache SQLite would look for a WAL.
        let is_as_presented = !is_converted && first.get(header::FORMATS..header::RESERVED) == Some(&[1, 1]);
        // SQLite cuts the file after the commit: its new size is in page 1.
        let n_pages = field(first, header::PAGE_COUNT);
        if self.is_deletion(writes)? {
            self.cut(0);
        } else if let Some((writes, notice)) = converted {
            trouble::print(&notice);
            (self.writes, self.failure.0) = (Some(writes), notice);
        } else if n_pages > 0 && n_pages < writes.n_pages {
            self.cut(n_pages);
        }
        let Some(Writes { mut pages, n_pages }) = self.writes.take() else { return Ok(()) };
        pages.entry(1).and_modify(|first| self.cookie.store(first));
        // The leader ends the transaction, whatever comes of it.
        (self.writer, self.ignores_writes) = (false, true);
        self.unwatch();
        // The counter stands for these pages, also if they are never committed.
        (self.counter, self.seen) = (counter, None);
        if let Err(trouble) = self.send_commit(n_pages, pages) {
            // After a COMMIT that finds the database locked, SQLite keeps the transaction open, and the program may
            // repeat the COMMIT. But this transaction is lost.
            let repeats =
                trouble.code & 0xff == code::BUSY && !matches!(program.intent(), Intent::Write { .. });
            let code = if repeats { code::ABORT_ROLLBACK } else { trouble.code };
            return Err(Trouble { code, ..trouble });
        }
        self.siblings.note_commit();
        if let Some((origin, version)) = self.origin() {
            self.lineage.note_commit(origin, version);
        }
        self.seen = self.link()?.version().map(|version| version.id);
        self.ignores_writes = self.seen.is_none() || is_converted;
        self.seen = self.seen.filter(|_| is_as_presented);
        Ok(())
    }

    fn send_commit(&mut self, n_pages: u32, pages: BTreeMap<u32, Box<[u8]>>) -> Result<(), Trouble> {
        let (deletes, link) = (self.deletion_mark.is_some(), self.link()?);
        let committed = if n_pages == 0 && deletes { link.delete() } else { link.commit(n_pages, pages) };
        // A statement with RETURNING may commit when it is reset, and Rust's bindings discard that result.
        if let (Err(trouble), Some(_)) = (&committed, &link.target().directory) {
            trouble::print(format_args!(
                "{:?}: a commit has failed: {}",
                link.target().database,
                trouble.text
            ));
        }
        let version = link.version().filter(|_| committed.is_ok());
        if let Some(exclusive) = &mut self.exclusive {
            exclusive.note_commit(version);
        }
        committed
    }

    /// Facts for `PRAGMA dqlite_status`.
    fn status(&mut self) -> String {
        let Some(link) = &self.link else { return String::new() };
        let counts = link.counts;
        let (leader, local) = self.local.status(link.target()).unwrap_or_default();
        let mut text = format!(
            "leader {}, cache {} KiB, {} connects, {} begins, {} reads, {} commits{local}",
            leader.as_deref().unwrap_or(link.leader()),
            link.cached_bytes() >> 10,
            counts.connects,
            counts.begins,
            counts.reads,
            counts.commits
        );
        let reason = if self.failure.0.is_empty() { &link.trouble } else { &self.failure.0 };
        if !reason.is_empty() {
            text.push_str("; last error: ");
            text.push_str(reason);
        }
        text
    }
}

impl Drop for MainFile {
    fn drop(&mut self) {
        self.unlock(Lock::None);
        if let Some(link) = self.link.take() {
            link.close();
        }
    }
}

/// Zeros in place of missing bytes would be written back with the next change of the page.
fn part_of(image: &[u8], page: u32, range: std::ops::Range<usize>) -> Result<&[u8], Trouble> {
    let (expected, found) = (range.end, image.len());
    let text = || format!("at least {expected} bytes of page {page} expected, found {found}");
    image.get(range).ok_or_else(|| Trouble::new(code::IOERR, text()))
}

#[cfg(test)]
mod tests;
