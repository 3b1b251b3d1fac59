//! Link: a connection to the leader, with the version of the database that it read last and pages of it.
//!
//! Invariants: all pages in the cache are of the version in hand. Between transactions a lost leader is replaced without
//! a word; within one, too, if nobody has written since the transaction began. Else its loss is an error. The leader is
//! told when a transaction is over, unless the next one may begin without asking it.

mod commit;

use std::cell::LazyCell;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use dqlite_wire::{Access, Cluster, Connection, Error, PageSet, code as server_code};

use crate::cache::Cache;
use crate::target::Target;
use crate::trouble::{Trouble, code};
use crate::uptime::Uptime;
use crate::version::Version;

/// How long to look for a leader: several elections.
const LEADER_TIMEOUT: Duration = Duration::from_secs(15);

/// The pause before a server is asked again that leads and does not serve yet.
const PAUSE: Duration = Duration::from_millis(20);

/// How long to wait for the write lock of a new leader, for a transaction that the old one has lost.
const TRY_AGAIN: Duration = Duration::from_secs(2);

/// Images that come along with the start of a transaction.
const BEGIN_IMAGES: u64 = 16;

/// Pages that are asked for at once, at most.
const WINDOW_MAX: u32 = 64;

/// Pages that one link keeps, in KiB, unless `DQLITE_CACHE_KIB` says otherwise.
const CACHE_KIB: usize = 64 << 10;

/// Links that a process keeps for later connections.
const IDLE_MAX: usize = 16;

static IDLE: Mutex<Vec<Link>> = Mutex::new(Vec::new());

/// The idle links of this process. Copies that it got when it was forked are closed here: while one is open, the leader
/// does not notice that the other process has ended.
fn idle() -> MutexGuard<'static, Vec<Link>> {
    let mut idle = IDLE.lock().unwrap_or_else(PoisonError::into_inner);
    idle.retain(Link::is_own);
    idle
}

/// Counts the commits of this process: it always sees its own writes.
static COMMITS: AtomicU64 = AtomicU64::new(0);

/// The time, and `COMMITS`: from before a request, since the answer may have been on its way for long.
fn now() -> (Uptime, u64) {
    (Uptime::now(), COMMITS.load(Ordering::Acquire))
}

/// What a link has done.
#[derive(Clone, Copy, Debug, Default)]
pub struct Counts {
    pub connects: u64,
    pub begins: u64,
    pub reads: u64,
    pub commits: u64,
}

/// A connection to the leader, with pages of one version.
pub struct Link {
    target: Target,
    cluster: Cluster,
    /// The process that made the connection. After a fork, the child must not use it.
    pid: u32,
    connection: Option<Connection>,
    version: Option<Version>,
    /// How the current transaction began. All but reads have the write lock.
    access: Access,
    /// Whether the leader knows the request to release a version.
    can_release: bool,
    /// Whether the leader may keep a version for this link.
    is_pinned: bool,
    /// When the version was known to be the newest one that is committed, and `COMMITS` at that time.
    validated: Option<(Uptime, u64)>,
    cache: Cache,
    /// The page behind the last ones that were asked for, and how many those were.
    ahead: (u32, u32),
    pub counts: Counts,
    /// The last failure, in words.
    pub trouble: String,
}

impl Link {
    /// A link of this process to the target: one that is idle, or a new one. It has page 1, whose header SQLite reads
    /// before it begins a transaction.
    pub fn open(target: &Target) -> Result<Self, Trouble> {
        let idle = Self::take_from(&mut idle(), target);
        let mut link = idle.map_or_else(|| Self::new(target, std::process::id()), Ok)?;
        if link.cache.get(1).is_none() {
            link.forget();
            link.begin(Access::Read, Duration::ZERO)?;
            link.release();
        }
        Ok(link)
    }

    /// The idle link to the target that was closed last: older ones may have given up their pages.
    fn take_from(idle: &mut Vec<Self>, target: &Target) -> Option<Self> {
        let at = idle.iter().rposition(|link| link.target == *target)?;
        Some(idle.remove(at))
    }

    /// A link of the process `pid`, without a connection.
    fn new(target: &Target, pid: u32) -> Result<Self, Trouble> {
        let kib = std::env::var("DQLITE_CACHE_KIB").ok().and_then(|kib| kib.parse::<usize>().ok());
        let certificate = target.certificate.clone().or_environment();
        let connector = certificate.connector().map_err(|text| Trouble::new(code::CANTOPEN, text))?;
        Ok(Self {
            target: target.clone(),
            cluster: Cluster::new(connector, &target.servers),
            pid,
            connection: None,
            version: None,
            access: Access::Read,
            can_release: false,
            is_pinned: false,
            validated: None,
            cache: Cache::new(kib.unwrap_or(CACHE_KIB).saturating_mul(1 << 10)),
            ahead: (0, 1),
            counts: Counts::default(),
            trouble: String::new(),
        })
    }

    /// Keeps the link for a later connection of this process.
    pub fn close(self) {
        let mut idle = idle();
        if self.connection.is_some() && self.is_own() {
            Self { trouble: String::new(), ..self }.keep_in(&mut idle);
        }
    }

    /// Adds the link. All idle ones together keep as many pages as one that is open: the oldest give theirs up.
    fn keep_in(self, idle: &mut Vec<Self>) {
        let mut room = self.cache.bytes_max();
        if idle.len() == IDLE_MAX {
            idle.remove(0);
        }
        idle.push(self);
        for link in idle.iter_mut().rev() {
            match room.checked_sub(link.cache.bytes()) {
                Some(rest) => room = rest,
                None => link.forget(),
            }
        }
    }

    /// Whether this process may use the connection: not one that was forked since.
    pub fn is_own(&self) -> bool {
        self.pid == std::process::id()
    }

    pub fn target(&self) -> &Target {
        &self.target
    }

    pub fn version(&self) -> Option<Version> {
        self.version
    }

    pub fn cached_bytes(&self) -> usize {
        self.cache.bytes()
    }

    pub fn leader(&self) -> &str {
        self.connection.as_ref().map_or("none", Connection::address)
    }

    /// Fails in a process that was forked since: the connection belongs to the parent.
    fn check_own(&mut self) -> Result<(), Trouble> {
        if self.is_own() {
            return Ok(());
        }
        Err(self.failed(Trouble::new(code::IOERR, "the process was forked: reopen the database")))
    }

    /// Whether the version in hand may be read without asking the leader.
    pub fn is_fresh(&self) -> bool {
        let stale = self.target.stale;
        !stale.is_zero()
            && self.is_own()
            && self.connection.is_some()
            && self.version.is_some()
            && self.validated.is_some_and(|(at, commits)| {
                at.elapsed() < stale && commits == COMMITS.load(Ordering::Acquire)
            })
    }

    /// Begins a transaction. A leader that was lost since the last one is replaced.
    pub fn begin(&mut self, access: Access, wait: Duration) -> Result<(), Trouble> {
        self.begin_by(access, wait, || Instant::now() + LEADER_TIMEOUT)
    }

    /// As [`Link::begin`]. The deadline to find a leader is asked for once there is none: noticing that the machine of the
    /// old one has vanished may take as long.
    fn begin_by(
        &mut self,
        access: Access,
        wait: Duration,
        deadline: impl FnOnce() -> Instant,
    ) -> Result<(), Trouble> {
        self.check_own()?;
        let (deadline, base) = (LazyCell::new(deadline), self.version);
        if access == Access::Upgrade && base.is_none() {
            // The leader would take the newest version for the one of which SQLite has pages.
            return Err(self.lost());
        }
        loop {
            if self.connection.is_none() {
                if access == Access::Upgrade {
                    return if self.begin_again(base, true)? { Ok(()) } else { Err(self.lost()) };
                }
                self.connect(*deadline)?;
            }
            let (known, releases) = (self.version.map(|version| version.id), self.releases());
            let Some(connection) = &mut self.connection else { continue };
            let asked = now();
            self.counts.begins += 1;
            self.is_pinned = true;
            match connection.begin_pages(access, known, wait, BEGIN_IMAGES, releases) {
                Ok(set) => {
                    self.take(&set);
                    self.access = access;
                    self.validated = (!self.is_hidden()).then_some(asked);
                    return Ok(());
                }
                Err(error) if is_another_leaders(&error) => {
                    self.drop_connection();
                    if Instant::now() >= *deadline {
                        return Err(self.failed(error.into()));
                    }
                }
                Err(error) => return Err(self.failed(error.into())),
            }
        }
    }

    /// Begins a transaction anew that was lost with its leader. False: another program may have written since `base`, so
    /// that it cannot go on.
    fn begin_again(&mut self, base: Option<Version>, writes: bool) -> Result<bool, Trouble> {
        let Some(base) = base.filter(Version::is_committed) else { return Ok(false) };
        let access = if writes { Access::Write { shows_no_row: false } } else { Access::Read };
        self.begin(access, TRY_AGAIN)?;
        let is_same = self.version.is_some_and(|version| version.is_same_as(&base));
        if !is_same {
            self.end()?;
            self.forget();
        }
        Ok(is_same)
    }

    /// The image of a page of the version in hand.
    pub fn page(&mut self, page: u32) -> Result<&[u8], Trouble> {
        if self.cache.get(page).is_none() {
            self.fetch(page)?;
        }
        match self.cache.get(page) {
            Some(image) => Ok(image),
            None => Err(Trouble::new(code::IOERR, format!("the leader did not send page {page}"))),
        }
    }

    /// Asks for a page, if need be on the next leader.
    fn fetch(&mut self, page: u32) -> Result<(), Trouble> {
        self.check_own()?;
        let (base, writes) = (self.version, self.access != Access::Read);
        match self.ask_for(page) {
            Err(_) if self.connection.is_none() && self.begin_again(base, writes).unwrap_or(false) => {
                self.ask_for(page)
            }
            done => done,
        }
    }

    /// Asks for a page, and for those behind it while they are asked for in order.
    fn ask_for(&mut self, page: u32) -> Result<(), Trouble> {
        let Some(version) = self.version else { return Err(self.lost()) };
        let (expected, window) = self.ahead;
        let window = if page == expected { (window * 2).min(WINDOW_MAX) } else { 1 };
        let end = page.saturating_add(window).min(version.n_pages.saturating_add(1));
        self.ahead = (end, window);
        let pages: Vec<u32> = (page..end).filter(|page| self.cache.get(*page).is_none()).collect();
        let Some(connection) = &mut self.connection else { return Err(self.lost()) };
        self.counts.reads += 1;
        self.is_pinned = true;
        match connection.read_pages(&pages) {
            Ok(set) => {
                self.keep(&set);
                Ok(())
            }
            Err(error) => {
                if !matches!(error, Error::Refused { .. }) || is_another_leaders(&error) {
                    self.drop_connection();
                }
                // The transaction cannot go on, whatever the leader's code: after others SQLite would keep it open.
                Err(self.failed(Trouble::new(code::IOERR, error.to_string())))
            }
        }
    }

    /// Whether the version in hand may never be committed: nothing that depends on it may be shown before the end.
    pub fn is_hidden(&self) -> bool {
        self.access == Access::Write { shows_no_row: true }
    }

    /// Gives the write lock back. Fails if the version was hidden until now, and is lost.
    pub fn end(&mut self) -> Result<(), Trouble> {
        let (hidden, base) = (self.is_hidden(), self.version);
        self.access = Access::Read;
        let is_own = self.is_own();
        // Whoever lost the connection has reported that.
        let Some(connection) = self.connection.as_mut().filter(|_| is_own) else { return Ok(()) };
        let Err(error) = connection.end_pages() else { return Ok(()) };
        // The server ends the transaction of a connection that is closed.
        self.drop_connection();
        let trouble = self.failed(error.into());
        if !hidden || self.begin_again(base, false)? { Ok(()) } else { Err(trouble) }
    }

    /// Whether the leader is told of the end of each transaction. With `stale`, the next one may need the same version.
    fn releases(&self) -> bool {
        self.target.stale.is_zero()
    }

    /// No transaction is open: the leader need not keep the version in hand. This takes no round trip.
    pub fn release(&mut self) {
        if std::mem::take(&mut self.is_pinned)
            && self.can_release
            && self.releases()
            && self.is_own()
            && self.connection.as_mut().is_some_and(|connection| connection.release_pages().is_err())
        {
            self.drop_connection();
        }
    }

    /// Takes a new version in hand: drops the pages that it changed.
    fn take(&mut self, set: &PageSet) {
        match &set.changed {
            Some(changed) => changed.iter().for_each(|page| self.cache.remove(*page)),
            None => self.cache.clear(),
        }
        if self.version.is_some_and(|old| set.n_pages < old.n_pages) {
            self.cache.truncate(set.n_pages);
        }
        self.keep(set);
        self.can_release = set.identity.is_some();
        self.version = Some(set.into());
    }

    /// Keeps the images. The first one, which is needed, comes last into the cache, so that it is not the first to leave.
    fn keep(&mut self, set: &PageSet) {
        for (page, image) in set.images().collect::<Vec<_>>().into_iter().rev() {
            self.cache.insert(page, image.into());
        }
    }

    /// Forgets the version, and so its pages.
    fn forget(&mut self) {
        (self.version, self.validated) = (None, None);
        self.cache.clear();
    }

    fn drop_connection(&mut self) {
        (self.connection, self.can_release) = (None, false);
        self.forget();
    }

    fn lost(&mut self) -> Trouble {
        self.failed(Trouble::new(code::IOERR, "the leader was lost within the transaction: begin it again"))
    }

    /// Notes a failure. The next transaction asks the leader, since the version in hand may be the reason: a newer one
    /// was written, or the leader does not keep this one any more.
    fn failed(&mut self, trouble: Trouble) -> Trouble {
        self.validated = None;
        trouble.text.clone_into(&mut self.trouble);
        trouble
    }

    /// Finds the leader and opens the database there.
    fn connect(&mut self, deadline: Instant) -> Result<(), Trouble> {
        self.forget();
        loop {
            let left = deadline.saturating_duration_since(Instant::now());
            let opened = self.cluster.leader(left).and_then(|leader| open(leader, &self.target.database));
            match opened {
                Ok(connection) => {
                    self.connection = Some(connection);
                    self.counts.connects += 1;
                    return Ok(());
                }
                // It has ceased to lead since.
                Err(error)
                    if is_another_leaders(&error)
                        && !error.is_refusal_for_good()
                        && Instant::now() + PAUSE < deadline =>
                {
                    std::thread::sleep(PAUSE);
                }
                Err(error) => return Err(self.failed(error.into())),
            }
        }
    }
}

/// Whether another server leads now, or this one cannot be reached.
fn is_another_leaders(error: &Error) -> bool {
    match error {
        Error::Io { .. } => true,
        // 12: the database was closed with the end of the leadership.
        Error::Refused { code, .. } => {
            matches!(*code, server_code::NOT_LEADER | server_code::LEADERSHIP_LOST | 12)
        }
        _ => false,
    }
}

/// Opens the database on the leader.
fn open(mut leader: Connection, database: &str) -> Result<Connection, Error> {
    if !leader.has_extensions()? {
        let text = format!(
            "the leader at {} is a server of the C library, which serves no pages to programs",
            leader.address()
        );
        return Err(Error::Invalid(text));
    }
    leader.open(database)?;
    Ok(leader)
}

#[cfg(test)]
pub mod tests;
