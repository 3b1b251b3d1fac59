//! Main file of one SQLite connection: what SQLite reads and writes, over a link to the leader.
//!
//! Invariants: SQLite writes only with the write lock. The change counter that it is shown never names two contents,
//! and grows when the version in hand is not the one that it saw last.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use dqlite_wire::Access;

use crate::cookie::{COOKIE, Cookie};
use crate::link::Link;
use crate::trouble::{Trouble, code};
use crate::version::Version;

/// How long one try waits for the write lock. Then the program's busy handler is asked.
const TRY: Duration = Duration::from_millis(50);

/// The largest transaction, in bytes: leaders close the connection of a longer request.
const COMMIT_BYTES_MAX: usize = 1 << 30;

/// The place of the locks in an SQLite file: nothing is stored in the page that has it.
const LOCK_BYTE: u32 = 1 << 30;

/// The change counter in page 1, and its copy that says for which one the header is valid.
const COUNTERS: [usize; 2] = [24, 92];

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
}

/// Pages that the transaction has written.
struct Writes {
    pages: BTreeMap<u32, Box<[u8]>>,
    n_pages: u32,
}

pub struct MainFile {
    link: Option<Link>,
    page_size: u32,
    lock: Lock,
    /// Whether this transaction has the write lock.
    writer: bool,
    writes: Option<Writes>,
    /// Nobody needs what SQLite writes until the transaction ends: old pages after a commit that failed or became too
    /// large, and zeros where the file looks too short, since the version of a commit is lost with its leader.
    ignores_writes: bool,
    counter: u32,
    /// The version for which `counter` stands.
    seen: Option<(u64, u64)>,
    cookie: Cookie,
    /// The [`Self::origin`] of the last version of which SQLite may have parsed the schema.
    last: Option<(u64, Version)>,
    /// Whether the program has a busy handler that ever said to go on.
    has_handler: bool,
    /// A failure that SQLite had no way to report: the next transaction fails with it.
    unreported: Option<Trouble>,
}

impl MainFile {
    /// Opens the file that the link leads to.
    pub fn new(link: Link) -> Self {
        let page_size = link.version().map_or(4096, |version| version.page_size);
        Self {
            link: Some(link),
            page_size,
            lock: Lock::None,
            writer: false,
            writes: None,
            ignores_writes: false,
            counter: 0,
            seen: None,
            cookie: Cookie::default(),
            last: None,
            has_handler: false,
            unreported: None,
        }
    }

    fn link(&mut self) -> Result<&mut Link, Trouble> {
        self.link.as_mut().ok_or_else(|| Trouble::new(code::IOERR, "the database is closed"))
    }

    fn n_pages(&self) -> u32 {
        let below = || self.link.as_ref().and_then(Link::version).map_or(0, |version| version.n_pages);
        self.writes.as_ref().map_or_else(below, |writes| writes.n_pages)
    }

    pub fn size(&self) -> u64 {
        u64::from(self.n_pages()) * u64::from(self.page_size)
    }

    // -- Locks ---------------------------------------------------------------------------------------------------------

    pub fn lock(&mut self, level: Lock, program: &mut dyn Program) -> Result<(), Trouble> {
        if self.lock == Lock::None && level > Lock::None {
            self.unreported.take().map_or(Ok(()), Err)?;
            let access = match program.intent() {
                Intent::Read => Access::Read,
                Intent::Write { shows_no_row } => Access::Write { shows_no_row },
            };
            if access != Access::Read || !self.link()?.is_fresh() {
                self.begin(access, program)?;
            }
            self.writer = access != Access::Read;
            self.lock = Lock::Shared;
            let version = self.link()?.version();
            if version.is_some_and(|version| version.page_size != self.page_size) {
                return Err(Trouble::new(code::IOERR, "the database has another page size now: reopen it"));
            }
            self.check_cookie();
            let id = version.map(|version| version.id);
            if self.seen != id {
                (self.seen, self.counter) = (id, self.counter.wrapping_add(1));
            }
        }
        if level >= Lock::Reserved && !self.writer {
            self.begin(Access::Upgrade, program)?;
            self.writer = true;
        }
        self.lock = self.lock.max(level);
        Ok(())
    }

    /// The version in hand, with the number of the connection that it came on.
    fn origin(&self) -> Option<(u64, Version)> {
        let link = self.link.as_ref()?;
        Some((link.counts.connects, link.version()?))
    }

    /// A transaction begins. Only on one connection to a leader does a schema cookie stand for one schema.
    fn check_cookie(&mut self) {
        let Some((connection, version)) = self.origin() else { return };
        if let Some((before, last)) = self.last.replace((connection, version))
            && before != connection
            && version.has_content_of(&last) != Some(true)
        {
            self.cookie.doubt();
        }
    }

    /// Begins a transaction on the leader. SQLite asks a busy handler between its tries by itself; for a program
    /// without one this waits.
    fn begin(&mut self, access: Access, program: &mut dyn Program) -> Result<(), Trouble> {
        let since = Instant::now();
        loop {
            let link = self.link()?;
            let wait = link.target().wait;
            match link.begin(access, TRY) {
                Err(trouble) if trouble.code == code::BUSY => {
                    self.has_handler |= program.busy();
                    if self.has_handler || since.elapsed() >= wait {
                        return Err(trouble);
                    }
                }
                outcome => return outcome,
            }
        }
    }

    pub fn unlock(&mut self, level: Lock) {
        if level <= Lock::Shared {
            (self.writes, self.ignores_writes) = (None, false);
            // SQLite has rolled back, most likely since a constraint failed, and will say just that.
            if let Err(trouble) = self.end_write() {
                let text = format!("the last statement failed on a version that is lost: {}", trouble.text);
                self.unreported = Some(Trouble::new(code::IOERR, text));
            }
        }
        self.lock = self.lock.min(level);
        if self.lock == Lock::None
            && let Some(link) = &mut self.link
        {
            link.release();
        }
    }

    /// Ends a transaction that has changed nothing. Fails if what it found is lost.
    pub fn end_write(&mut self) -> Result<(), Trouble> {
        if std::mem::take(&mut self.writer) { self.link()?.end() } else { Ok(()) }
    }

    // -- Reading and writing -------------------------------------------------------------------------------------------

    /// Fills `out` from `offset` on. Returns whether all of it lies within the file; the rest is zeros.
    pub fn read(&mut self, offset: u64, out: &mut [u8]) -> Result<bool, Trouble> {
        // SQLite asks for the lock to write after it has read page 1 alone: this statement writes another database.
        if self.lock == Lock::Shared && offset >= u64::from(self.page_size) {
            self.end_write()?;
        }
        if self.lock > Lock::None && self.link()?.version().is_none() {
            return Err(Trouble::new(code::IOERR, "the version that was read is lost with its leader"));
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
                    copy(image.get(within..).unwrap_or_default(), part);
                    if page == 1 {
                        let cookie = number(image, COOKIE.start);
                        let is_written = self.writes.as_ref().is_some_and(|it| it.pages.contains_key(&1));
                        present(
                            counter,
                            if is_written { cookie } else { self.cookie.show(cookie) },
                            within,
                            part,
                        );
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
        let below = self.link.as_ref().and_then(Link::version).map_or(0, |version| version.n_pages);
        if self.writes.as_ref().is_some_and(|writes| writes.pages.contains_key(&page)) {
            return Ok(self
                .writes
                .as_ref()
                .and_then(|writes| writes.pages.get(&page))
                .map_or(&[], |image| image));
        }
        if page > below && self.writes.is_some() {
            return Ok(&ZEROS);
        }
        self.link()?.page(page)
    }

    pub fn write(&mut self, offset: u64, bytes: &[u8]) -> Result<(), Trouble> {
        if self.ignores_writes {
            return Ok(());
        }
        let (page, within) = self.locate(offset);
        let size = self.page_size as usize;
        let (Some(page), true, true) = (page, self.writer, within + bytes.len() <= size) else {
            return Err(Trouble::new(code::IOERR, "a write of one page within a write transaction expected"));
        };
        let image = if bytes.len() == size {
            Box::from(bytes)
        } else {
            let mut image = vec![0; size];
            let _complete = self.read_pages(offset - within as u64, &mut image)?;
            image.iter_mut().skip(within).zip(bytes).for_each(|(to, from)| *to = *from);
            image.into_boxed_slice()
        };
        let lock_page = LOCK_BYTE / self.page_size + 1;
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
        // Fails the rollback, so that SQLite drops its cache: with several databases, that may still have the new pages.
        if self.ignores_writes {
            return Err(Trouble::new(code::IOERR, "a rollback after the commit"));
        }
        let (true, Some(writes)) = (self.writer, &self.writes) else { return Ok(()) };
        let Some(first) = writes.pages.get(&1) else { return Ok(()) };
        let counter = number(first, COUNTERS[0]);
        // A rollback writes the old pages back, with the old counter.
        if counter == self.counter {
            return Ok(());
        }
        let size = first
            .get(16..18)
            .map_or(0, |bytes| bytes.iter().fold(0, |size, byte| size << 8 | u32::from(*byte)));
        if size != self.page_size & 0xffff && (size, self.page_size) != (1, 65536) {
            let text =
                format!("the page size of a database in a cluster is {} and cannot change", self.page_size);
            return Err(Trouble::new(code::IOERR, text));
        }
        // After a restore from a file in WAL mode: with that page 1 in its cache SQLite would look for a WAL.
        let is_as_presented = first.get(18..20) == Some(&[1, 1]);
        // SQLite cuts the file after the commit: its new size is in page 1.
        let n_pages = number(first, 28);
        if n_pages > 0 && n_pages < writes.n_pages {
            self.cut(n_pages);
        }
        let Some(Writes { mut pages, n_pages }) = self.writes.take() else { return Ok(()) };
        pages.entry(1).and_modify(|first| self.cookie.store(first));
        // The leader ends the transaction, whatever comes of it.
        (self.writer, self.ignores_writes) = (false, true);
        // The counter stands for these pages, also if they are never committed.
        (self.counter, self.seen) = (counter, None);
        if let Err(trouble) = self.link()?.commit(n_pages, pages) {
            // After a COMMIT that finds the database locked, SQLite keeps the transaction open, and the program may
            // repeat the COMMIT. But this transaction is lost.
            let repeats = trouble.code & 0xff == code::BUSY && program.intent() == Intent::Read;
            let code = if repeats { code::ABORT_ROLLBACK } else { trouble.code };
            return Err(Trouble { code, ..trouble });
        }
        // A commit on the next leader was made on the same content.
        self.last = self.origin().or(self.last);
        self.seen = self.link()?.version().map(|version| version.id);
        self.ignores_writes = self.seen.is_none();
        self.seen = self.seen.filter(|_| is_as_presented);
        Ok(())
    }

    /// Facts for `PRAGMA dqlite_status`.
    pub fn status(&self) -> String {
        let Some(link) = &self.link else { return String::new() };
        let counts = link.counts;
        let mut text = format!(
            "leader {}, cache {} KiB, {} connects, {} begins, {} reads, {} commits",
            link.leader(),
            link.cached_bytes() >> 10,
            counts.connects,
            counts.begins,
            counts.reads,
            counts.commits
        );
        if !link.trouble.is_empty() {
            text.push_str("; last error: ");
            text.push_str(&link.trouble);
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

fn number(image: &[u8], at: usize) -> u32 {
    let bytes = image.get(at..at + 4).and_then(|bytes| bytes.try_into().ok());
    bytes.map_or(0, u32::from_be_bytes)
}

fn copy(from: &[u8], to: &mut [u8]) {
    to.fill(0);
    to.iter_mut().zip(from).for_each(|(to, from)| *to = *from);
}

/// Shows the header of page 1 as SQLite expects it here: with a rollback journal, and with the connection's own change
/// counter and schema cookie. `part` begins at `at` of the page.
fn present(counter: u32, cookie: u32, at: usize, part: &mut [u8]) {
    let mut put = |place: usize, bytes: &[u8]| {
        for (place, byte) in (place..).zip(bytes) {
            if let Some(to) = place.checked_sub(at).and_then(|place| part.get_mut(place)) {
                *to = *byte;
            }
        }
    };
    put(18, &[1, 1]);
    put(COOKIE.start, &cookie.to_be_bytes());
    COUNTERS.iter().for_each(|place| put(*place, &counter.to_be_bytes()));
}

#[cfg(test)]
mod tests;
