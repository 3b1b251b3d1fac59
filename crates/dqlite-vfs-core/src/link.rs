//! Link: a connection to the leader, with the version of the database that it read last and pages of it.
//!
//! Invariants: all pages in the cache are of the version in hand. Between transactions a lost leader is replaced without
//! a word; within one, too, if nobody has written since the transaction began. Else its loss is an error. The leader is
//! told when a transaction is over, unless the next one may begin without asking it.

mod commit;
mod connect;
mod early;
mod idle;
mod line;
mod node_run;
mod replica;
mod trail;
mod turns;
mod wait;
mod writers;

use std::cell::LazyCell;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use dqlite_settings::Unit;
use dqlite_wire::{Access, Cluster, Connection, Error, PageSet};

use crate::cache::Cache;
use crate::platform::Uptime;
use crate::read_ahead::{Limits, ReadAhead};
use crate::target::Target;
use crate::trouble::{Trouble, code};
use crate::version::Version;
use connect::is_another_leaders;
use early::Forecast;
use line::Line;
pub use line::Probe;
use node_run::NodeRun;
use replica::OwnPages;
use turns::Turns;
use wait::WaitConnection;

/// The access of a statement that commits by itself, and shows no row before that.
const HIDDEN: Access = Access::Write { shows_no_row: true };

/// How long to wait for the write lock of a new leader, for a transaction that the old one has lost.
const TRY_AGAIN: Duration = Duration::from_secs(2);

/// Images that come along with the start of a transaction, or deltas of that size.
const BEGIN_IMAGES: u64 = 16;

/// Pages that one link keeps, in KiB, unless `DQLITE_CACHE_KIB` says otherwise.
const CACHE_KIB: usize = 64 << 10;

/// Counts the commits of this process, and its waits for commits: it always sees both.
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

/// What a transaction finds on the next leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Resumed {
    /// Its version: it goes on.
    Same,
    /// Another program has written since.
    Overtaken,
    /// A version whose relation to its own is not known.
    Lost,
}

/// A connection to the leader, with pages of one version.
pub struct Link {
    target: Target,
    /// One of the two names that the target may stand for.
    database: String,
    cluster: Cluster,
    run: NodeRun,
    line: Line,
    waits: Option<WaitConnection>,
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
    read_ahead: ReadAhead,
    own: OwnPages,
    forecast: Forecast,
    turns: Turns,
    pub counts: Counts,
    /// The last failure, in words.
    pub trouble: String,
}

impl Link {
    /// A link of this process to the target: one that is idle, or a new one. It has page 1, whose header SQLite reads
    /// before it begins a transaction.
    pub fn open(target: &Target) -> Result<Self, Trouble> {
        let idle = Self::take_from(&mut idle::links(), target);
        let mut link = idle.map_or_else(|| Self::choose_database(target), Ok)?;
        if link.cache.get(1).is_none() {
            link.forget();
            link.begin(Access::Read, Duration::ZERO)?;
            link.release();
        }
        Ok(link)
    }

    /// A link of the process `pid`, without a connection.
    fn new(target: &Target, pid: u32) -> Result<Self, Trouble> {
        let kib = std::env::var("DQLITE_CACHE_KIB")
            .ok()
            .and_then(|kib| Unit::Kib.parse_within(&kib, 0..=usize::MAX).ok());
        let (cluster, only_reads) = target.cluster().map_err(|text| Trouble::new(code::CANTOPEN, text))?;
        Ok(Self {
            // Else a statement that writes another file, as VACUUM INTO does, would ask for the write lock.
            target: Target { is_read_only: target.is_read_only || only_reads, ..target.clone() },
            cluster: cluster.with_brief_check(),
            run: NodeRun::of(target),
            database: target.database.clone(),
            line: Line::new(pid),
            waits: None,
            version: None,
            access: Access::Read,
            can_release: false,
            is_pinned: false,
            validated: None,
            cache: Cache::new(kib.unwrap_or(CACHE_KIB).saturating_mul(1 << 10)),
            read_ahead: ReadAhead::default(),
            own: OwnPages::default(),
            forecast: Forecast::default(),
            turns: Turns::default(),
            counts: Counts::default(),
            trouble: String::new(),
        })
    }

    /// Whether this process may use the connection: not one that was forked since.
    pub fn is_own(&self) -> bool {
        self.line.is_own()
    }

    pub fn target(&self) -> &Target {
        &self.target
    }

    pub fn version(&self) -> Option<Version> {
        if self.turns.is_joined() { self.turns.version() } else { self.version }
    }

    pub fn cached_bytes(&self) -> usize {
        self.cache.bytes()
    }

    pub fn leader(&self) -> &str {
        self.line.address().unwrap_or("none")
    }

    pub fn database(&self) -> &str {
        &self.database
    }

    fn is_connected(&self) -> bool {
        self.line.address().is_some()
    }

    /// Keeps the leader from taking the transaction for an idle one while the probe shows work. `None` ends that.
    pub fn watch(&self, probe: Option<Probe>) {
        self.on_line(|line| line.watch(probe));
    }

    /// SQLite reads or writes a page: that is work too.
    pub fn note_use(&self) {
        self.on_line(Line::note_use);
    }

    /// Fails in a process that was forked since: the connection belongs to the parent.
    fn check_own(&mut self) -> Result<(), Trouble> {
        if self.is_own() {
            return Ok(());
        }
        let text = "the process was forked within this transaction: begin it again";
        Err(self.failed(Trouble::new(code::IOERR, text)))
    }

    /// Whether the version in hand may be read without asking the leader.
    pub fn is_fresh(&self) -> bool {
        let stale = self.target.stale;
        !stale.is_zero()
            && self.is_own()
            && self.is_connected()
            && self.version.is_some()
            && self.validated.is_some_and(|(at, commits)| {
                at.elapsed() < stale && commits == COMMITS.load(Ordering::Acquire)
            })
    }

    /// Begins a transaction. A leader that was lost since the last one is replaced, and so is the connection of a parent
    /// process.
    pub fn begin(&mut self, access: Access, wait: Duration) -> Result<(), Trouble> {
        if self.turns.is_joined() {
            return Err(turns::left());
        }
        if access != Access::Upgrade && !self.is_own() {
            (self.line, self.forecast) = (Line::new(std::process::id()), Forecast::default());
            self.drop_connection();
        }
        if self.begin_early(access) {
            return Ok(());
        }
        let (asked, before, limit) =
            (Instant::now(), self.version.map(|version| version.id), self.target.connect);
        let begun = self.begin_by(access, wait, || Instant::now() + limit);
        match &begun {
            Ok(()) => {
                self.forecast.handle_begin(access, asked, before == self.version.map(|version| version.id))
            }
            Err(trouble) if access == Access::Upgrade && trouble.code & 0xff == code::BUSY => {
                self.forecast.handle_conflict(Instant::now());
            }
            Err(_) => {}
        }
        begun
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
            if !self.is_connected() {
                if access == Access::Upgrade {
                    return match self.begin_again(base, true)? {
                        Resumed::Same => Ok(()),
                        // As it would have on the last leader.
                        Resumed::Overtaken => {
                            let text =
                                "another program has written since the transaction began: begin it again";
                            Err(self.failed(Trouble::new(code::BUSY_SNAPSHOT, text)))
                        }
                        Resumed::Lost => Err(self.lost()),
                    };
                }
                self.connect(*deadline)?;
            }
            let (known, releases) = (self.version.map(|version| version.id), self.releases());
            let asked = now();
            self.counts.begins += 1;
            self.is_pinned = true;
            let answer = self
                .line
                .ask(|leader| leader.begin_pages_with_deltas(access, known, wait, BEGIN_IMAGES, releases));
            match answer.ok_or_else(|| self.lost())? {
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

    /// Begins a transaction anew that was lost with its leader.
    fn begin_again(&mut self, base: Option<Version>, writes: bool) -> Result<Resumed, Trouble> {
        let Some(base) = base.filter(Version::is_committed) else { return Ok(Resumed::Lost) };
        let access = if writes { Access::Write { shows_no_row: false } } else { Access::Read };
        self.begin(access, TRY_AGAIN)?;
        let resumed = match self.version {
            Some(version) if version.is_same_as(&base) => return Ok(Resumed::Same),
            Some(version) if version.was_changed_after(&base) => Resumed::Overtaken,
            _ => Resumed::Lost,
        };
        self.end()?;
        self.forget();
        Ok(resumed)
    }

    /// The image of a page of the version in hand.
    pub fn page(&mut self, page: u32) -> Result<&[u8], Trouble> {
        if self.turns.is_joined() {
            return self.page_in_turn(page);
        }
        if self.cache.get(page).is_none() && !self.fetch_from_replica(page) {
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
            Err(_) if !self.is_connected() && self.begin_again(base, writes) == Ok(Resumed::Same) => {
                self.ask_for(page)
            }
            done => done,
        }
    }

    /// Asks for a page, and for those that are likely to be read next.
    fn ask_for(&mut self, page: u32) -> Result<(), Trouble> {
        let Some(version) = self.version else { return Err(self.lost()) };
        let page_size = version.page_size as usize;
        let capacity = self.cache.bytes_max() / page_size;
        let room = capacity.saturating_sub(self.cache.bytes() / page_size);
        let ahead = self.read_ahead.handle_miss(page, Limits { page_size, capacity, room });
        let is_wanted =
            |other: &u32| *other != page && *other <= version.n_pages && self.cache.get(*other).is_none();
        let pages: Vec<u32> = std::iter::once(page).chain(ahead.filter(is_wanted)).collect();
        self.counts.reads += 1;
        self.is_pinned = true;
        let answer = self.line.ask(|leader| leader.read_pages(&pages));
        match answer.ok_or_else(|| self.lost())? {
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
        self.access == HIDDEN
    }

    /// Gives the write lock back. Fails if the version was hidden until now, and is lost.
    pub fn end(&mut self) -> Result<(), Trouble> {
        if self.turns.is_joined() {
            return self.leave_turn(None);
        }
        let (hidden, base) = (self.is_hidden(), self.version);
        self.access = Access::Read;
        // Whoever lost the connection has reported that.
        let Some(Err(error)) = self.line.ask(Connection::end_pages) else { return Ok(()) };
        // The server ends the transaction of a connection that is closed.
        self.drop_connection();
        let trouble = self.failed(error.into());
        if !hidden || self.begin_again(base, false)? == Resumed::Same { Ok(()) } else { Err(trouble) }
    }

    /// Whether the leader is told of the end of each transaction. With `stale`, the next one may need the same version.
    fn releases(&self) -> bool {
        self.target.stale.is_zero()
    }

    /// No transaction is open: the leader need not keep the version in hand. This takes no round trip.
    pub fn release(&mut self) {
        self.turns.handle_release();
        if self.line.claim_reserved() {
            let _nothing_was_hidden = self.end();
        }
        if std::mem::take(&mut self.is_pinned)
            && self.can_release
            && self.releases()
            && !self.line.awaits_next()
            && matches!(self.line.ask(Connection::release_pages), Some(Err(_)))
        {
            self.drop_connection();
        }
    }

    /// Takes a new version in hand: updates or drops the pages that it changed.
    fn take(&mut self, set: &PageSet) {
        match &set.changed {
            Some(changed) => {
                changed.iter().for_each(|page| self.cache.update(*page, |image| set.update(*page, image)))
            }
            None => self.clear_cache(),
        }
        if self.version.is_some_and(|old| set.n_pages < old.n_pages) {
            self.cache.truncate(set.n_pages);
        }
        self.keep(set);
        self.can_release = set.identity.is_some();
        self.turns.handle_version(set);
        self.version = Some(set.into());
        self.extend_trail(set);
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
        self.clear_cache();
    }

    fn clear_cache(&mut self) {
        self.cache.clear();
        self.own.trail = Default::default();
        self.read_ahead = ReadAhead::default();
    }

    fn drop_connection(&mut self) {
        self.line.set(None);
        self.turns.handle_connection(false);
        self.can_release = false;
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
}

#[cfg(test)]
pub mod tests;
