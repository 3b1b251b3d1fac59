//! Session: a connection to the leader, its transaction, and the version of the database that it read last.
//!
//! Invariants: between transactions, a lost leader is replaced transparently. The same holds within a
//! transaction if nobody has written since it began; otherwise the loss is an error. The leader is notified
//! when a transaction ends, unless the next one may begin without asking it.

mod changed;
mod commit;
mod connection;
mod current;
mod dialer;
mod early;
mod forecast;
mod idle;
mod position;
mod stage;
mod wait;

use std::cell::LazyCell;
use std::sync::Arc;
use std::time::{Duration, Instant};

use dqlite_wire::{Access, Connection, Error, PageSet};

use crate::base::error::{VfsError, code};
use crate::base::program::Probe;
use crate::local::node::Attachment;
use crate::pages::Pages;
use crate::pages::cache::Cache;
use crate::pages::version::Version;
use crate::stubs::route::NodeRun;
use crate::stubs::target::Target;
pub use changed::ChangedPages;
pub use commit::{ChooseId, random_id};
use connection::SharedConnection;
use current::{Asked, CurrentVersion};
use dialer::{Dialer, is_leader_lost};
use forecast::Forecast;
pub use idle::close_shared_connections;
use wait::WaitConnection;

/// A write on a committed version.
pub const EXACT: Access = Access::Write { provisional: false };

/// A write on the newest version, which may never be committed.
pub const PROVISIONAL: Access = Access::Write { provisional: true };

/// How long to wait for the write lock of a new leader, for a transaction that the old one has lost.
const RESUME_LOCK_WAIT: Duration = Duration::from_secs(2);

/// How many page images the response to a begin may carry, or deltas of the same total size.
const BEGIN_IMAGES: u64 = 16;

/// The instance of a database, and the term and run of its leader. Within one leadership, a schema cookie
/// identifies one schema.
pub type Leadership = (u64, u64, u64);

/// What a session has done.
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
    /// The same version, so the transaction continues.
    Same,
    /// Another program has written since.
    Overtaken,
    /// A version whose relation to its own is not known.
    Lost,
}

/// What is known of the other end of the connection.
#[derive(Default)]
struct Leader {
    /// `None` until the leader has sent a version.
    leadership: Option<Leadership>,
    /// It may keep a version for this session.
    is_pinned: bool,
    /// It granted the write lock before the transaction began, and may have been replaced since.
    has_granted_early: bool,
    /// Its answer to the position request of the open transaction.
    position: Option<PageSet>,
    /// Set if the connection returns to the pool between transactions. Each session with a claim on it holds
    /// a clone.
    shared: Option<Arc<()>>,
}

pub struct LeaderSession {
    target: Target,
    dialer: Dialer,
    run: NodeRun,
    connection: SharedConnection,
    leader: Leader,
    /// Keeps the shared connection that this session has used last from being closed.
    claim: Option<Arc<()>>,
    waits: WaitConnection,
    current: CurrentVersion,
    /// How the current transaction began. All but reads have the write lock.
    access: Access,
    forecast: Forecast,
    counts: Counts,
    last_error: String,
}

impl LeaderSession {
    /// A session without a connection.
    pub fn new(target: &Target) -> Result<Self, VfsError> {
        let (dialer, only_reads) = Dialer::new(target)?;
        // A read-only certificate makes the target read-only. Otherwise a statement that writes another file,
        // such as VACUUM INTO, would request the write lock.
        let limited = Target { is_read_only: target.is_read_only || only_reads, ..target.clone() };
        Ok(Self::with(limited, dialer, NodeRun::of(target), Cache::of_process()))
    }

    fn with(target: Target, dialer: Dialer, run: NodeRun, cache: Cache) -> Self {
        Self {
            target,
            dialer,
            run,
            connection: SharedConnection::new(std::process::id()),
            leader: Leader::default(),
            claim: None,
            waits: WaitConnection::default(),
            current: CurrentVersion::new(cache),
            access: Access::Read,
            forecast: Forecast::default(),
            counts: Counts::default(),
            last_error: String::new(),
        }
    }

    /// Whether the connection belongs to this process, rather than being inherited through a fork.
    pub fn is_own(&self) -> bool {
        self.connection.is_own()
    }

    pub fn target(&self) -> &Target {
        &self.target
    }

    pub fn version(&self) -> Option<Version> {
        self.current.get()
    }

    pub fn cached_bytes(&self) -> usize {
        self.current.cache().bytes()
    }

    pub fn leader(&self) -> &str {
        self.connection.address().unwrap_or("none")
    }

    pub fn counts(&self) -> Counts {
        self.counts
    }

    pub fn last_error(&self) -> &str {
        &self.last_error
    }

    /// `None` until the leader has sent a version.
    pub fn leadership(&self) -> Option<Leadership> {
        self.leader.leadership
    }

    /// False once the write lock is known to be gone.
    pub fn has_lock(&self) -> bool {
        self.access != Access::Read && self.current.get().is_some()
    }

    pub fn is_connected(&self) -> bool {
        self.connection.address().is_some()
    }

    /// Prevents the leader's idle timeout for as long as the probe reports activity. `None` stops that.
    pub fn watch(&self, probe: Option<Probe>) {
        self.connection.watch(probe);
    }

    /// Records that SQLite has read or written a page, which also counts as activity.
    pub fn note_use(&self) {
        self.connection.note_use();
    }

    /// Fails in a process that was forked since: the connection belongs to the parent.
    pub fn check_own(&mut self) -> Result<(), VfsError> {
        if self.is_own() {
            return Ok(());
        }
        let text = "the process was forked within this transaction: begin it again";
        Err(self.failed(VfsError::new(code::IOERR, text)))
    }

    /// Whether the current version may be read without asking the leader.
    pub fn is_fresh(&self) -> bool {
        let stale = self.target.stale;
        !stale.is_zero() && self.is_own() && self.is_connected() && self.current.is_younger_than(stale)
    }

    /// Makes the next read ask the leader, since the program may have seen a newer version elsewhere.
    pub fn expire(&mut self) {
        self.current.set_validated(None);
    }

    /// Caches more pages while the session serves groups, in place of the workers whose statements it carries.
    pub fn cache_for_workers(&mut self) {
        self.current.cache_for_workers(&self.target);
    }

    /// Finds the leader and opens the database there.
    pub fn connect(&mut self, deadline: Instant) -> Result<(), VfsError> {
        self.current.forget();
        let connection = self.dialer.connect(deadline).map_err(|error| self.failed(error.into()))?;
        self.set_connection(connection);
        Ok(())
    }

    fn set_connection(&mut self, connection: Connection) {
        self.leader = Leader::default();
        self.connection.set(Some(connection));
        self.counts.connects += 1;
    }

    fn leave_parents_connection(&mut self) {
        if !self.is_own() {
            self.connection = SharedConnection::new(std::process::id());
            self.forecast = Forecast::default();
            self.drop_connection();
        }
    }

    /// `PRAGMA dqlite_wait`.
    pub fn wait(&mut self, argument: &str) -> Result<i64, VfsError> {
        let waited = self.waits.wait(&self.dialer, self.target.connect, argument);
        let position = waited.map_err(|error| self.failed(error.into()))?;
        CurrentVersion::note_wait();
        if let Some((node, _)) = Attachment::default().attach(&self.target) {
            node.note_wait(self);
        }
        Ok(position)
    }

    /// Begins a transaction. A leader that was lost since the last one is replaced, and so is the connection of a parent
    /// process.
    pub fn begin(&mut self, access: Access, wait: Duration) -> Result<(), VfsError> {
        self.begin_as(access, false, wait)
    }

    /// Begins a write in the target's mode. `is_single`: it is one statement.
    pub fn begin_write(&mut self, is_single: bool, wait: Duration) -> Result<(), VfsError> {
        self.begin_as(self.write_access(), is_single || self.target.is_provisional, wait)
    }

    fn write_access(&self) -> Access {
        if self.target.is_provisional { PROVISIONAL } else { EXACT }
    }

    /// `may_follow`: the transaction may use a lock that came with the last commit.
    fn begin_as(&mut self, access: Access, may_follow: bool, wait: Duration) -> Result<(), VfsError> {
        if access != Access::Upgrade {
            self.leave_parents_connection();
        }
        if access != Access::Read || !self.releases() {
            self.keep_connection();
        }
        if self.begin_early(access, may_follow) {
            return Ok(());
        }
        let asked = Instant::now();
        let before = self.current.id();
        let limit = self.target.connect;
        let begun = self.begin_by(access, wait, || Instant::now() + limit);
        match &begun {
            Ok(()) => self.forecast.handle_begin(may_follow, asked, before == self.current.id()),
            Err(error) if access == Access::Upgrade && error.code & 0xff == code::BUSY => {
                self.forecast.handle_conflict(Instant::now());
            }
            Err(_) => {}
        }
        begun
    }

    /// Like [`LeaderSession::begin`], with a deadline for finding a leader. `deadline` is only evaluated once
    /// there is no leader, because noticing that the old leader's machine has vanished may take as long as
    /// the whole limit.
    pub fn begin_by(
        &mut self,
        access: Access,
        wait: Duration,
        deadline: impl FnOnce() -> Instant,
    ) -> Result<(), VfsError> {
        self.check_own()?;
        let deadline = LazyCell::new(deadline);
        let base = self.current.get();
        if access == Access::Upgrade && base.is_none() {
            // Without a base, the leader would assume that SQLite's cached pages belong to the newest
            // version.
            return Err(self.lost());
        }
        loop {
            if !self.is_connected() {
                if access == Access::Upgrade {
                    return match self.begin_again(base, true)? {
                        Resumed::Same => Ok(()),
                        // The upgrade would have failed in the same way on the previous leader.
                        Resumed::Overtaken => Err(self.overtaken()),
                        Resumed::Lost => Err(self.lost()),
                    };
                }
                // Before the deadline starts: the pooled connection may lead to a leader that has fallen silent.
                match self.recycle_connection(false) {
                    Some(connection) => {
                        self.current.forget();
                        self.set_connection(connection);
                    }
                    None => self.connect(*deadline)?,
                }
            }
            let known = self.current.id();
            let releases = self.releases();
            let asked = Asked::now();
            self.counts.begins += 1;
            self.leader.is_pinned = true;
            self.leader.position = None;
            let answer = self
                .connection
                .ask(|leader| leader.begin_pages_with_deltas(access, known, wait, BEGIN_IMAGES, releases));
            match answer.ok_or_else(|| self.lost())? {
                Ok(set) => {
                    self.advance(&set, Pages::new());
                    self.access = access;
                    self.leader.has_granted_early = false;
                    self.current.set_validated((!self.is_provisional()).then_some(asked));
                    return Ok(());
                }
                Err(error) if is_leader_lost(&error) => {
                    self.leave_leader();
                    if Instant::now() >= *deadline {
                        return Err(self.failed(error.into()));
                    }
                }
                Err(error) => return Err(self.failed(error.into())),
            }
        }
    }

    /// Begins a transaction again on the new leader, after losing the old one.
    fn begin_again(&mut self, base: Option<Version>, writes: bool) -> Result<Resumed, VfsError> {
        let Some(base) = base.filter(Version::is_committed) else { return Ok(Resumed::Lost) };
        let access = if writes { EXACT } else { Access::Read };
        self.begin(access, RESUME_LOCK_WAIT)?;
        let resumed = match self.current.get() {
            Some(version) if version.is_same_as(&base) => return Ok(Resumed::Same),
            Some(version) if version.was_changed_after(&base) => Resumed::Overtaken,
            _ => Resumed::Lost,
        };
        self.end()?;
        self.current.forget();
        Ok(resumed)
    }

    /// The image of a page of the current version.
    pub fn page(&mut self, page: u32) -> Result<&[u8], VfsError> {
        if !self.current.load(page) {
            self.fetch(page)?;
        }
        match self.current.page(page) {
            Some(image) => Ok(image),
            None => Err(VfsError::new(code::IOERR, format!("the leader did not send page {page}"))),
        }
    }

    /// Asks for a page, if need be on the next leader.
    fn fetch(&mut self, page: u32) -> Result<(), VfsError> {
        self.check_own()?;
        let base = self.current.get();
        let writes = self.access != Access::Read;
        match self.ask_for(page) {
            Err(_) if !self.is_connected() && self.begin_again(base, writes) == Ok(Resumed::Same) => {
                self.ask_for(page)
            }
            done => done,
        }
    }

    /// Asks for a page, and for those that are likely to be read next.
    fn ask_for(&mut self, page: u32) -> Result<(), VfsError> {
        let Some(mut pages) = self.current.pages_to_fetch(page) else { return Err(self.lost()) };
        self.current.fit_to_memory(&mut pages)?;
        self.counts.reads += 1;
        self.leader.is_pinned = true;
        let answer = self.connection.ask(|leader| leader.read_pages(&pages));
        match answer.ok_or_else(|| self.lost())? {
            Ok(set) => {
                self.current.keep(&set);
                Ok(())
            }
            Err(error) => {
                if !matches!(error, Error::Refused { .. }) || is_leader_lost(&error) {
                    self.drop_connection();
                }
                // The transaction cannot continue. Always report an I/O error, since SQLite would keep it
                // open after other codes.
                Err(self.failed(VfsError::new(code::IOERR, error.to_string())))
            }
        }
    }

    /// Whether the current version may never be committed.
    pub fn is_provisional(&self) -> bool {
        self.access == PROVISIONAL
    }

    /// Whether a leader has to vouch for the version before the transaction may succeed.
    fn is_unconfirmed(&self) -> bool {
        self.is_provisional() || (self.access == EXACT && self.leader.has_granted_early)
    }

    /// Waits until the version is committed and known to be the newest. Keeps the write lock.
    pub fn confirm(&mut self) -> Result<(), VfsError> {
        if self.is_unconfirmed() { self.begin(Access::Upgrade, Duration::ZERO) } else { Ok(()) }
    }

    /// Releases the write lock. Fails if the version cannot be confirmed.
    pub fn end(&mut self) -> Result<(), VfsError> {
        let is_unconfirmed = self.is_unconfirmed();
        let base = self.current.get();
        self.access = Access::Read;
        // A lost connection was reported by the call that lost it.
        let Some(Err(error)) = self.connection.ask(Connection::end_pages) else { return Ok(()) };
        // The server ends the transaction of a connection that is closed.
        self.drop_connection();
        let error = self.failed(error.into());
        if !is_unconfirmed || self.begin_again(base, false)? == Resumed::Same { Ok(()) } else { Err(error) }
    }

    /// Whether the leader is told of the end of each transaction. With `stale`, the next one may need the same version.
    pub fn releases(&self) -> bool {
        self.target.stale.is_zero()
    }

    /// No transaction is open: the leader need not keep the current version. This takes no round trip.
    pub fn release(&mut self) {
        if self.connection.claim_reserved() {
            let _the_version_is_committed = self.end();
        }
        if std::mem::take(&mut self.leader.is_pinned) && self.releases() {
            self.release_version();
        }
    }

    fn release_version(&mut self) {
        if self.leader.leadership.is_some()
            && !self.connection.defer_release()
            && matches!(self.connection.ask(Connection::release_pages), Some(Err(_)))
        {
            self.drop_connection();
        }
    }

    /// Makes the version in this response the current one. `written` has the pages of the commit that created
    /// it.
    fn advance(&mut self, set: &PageSet, written: Pages) {
        self.leader.leadership = Some(Version::from(set).leadership());
        self.current.advance(&self.target, self.connection.address().unwrap_or_default(), set, written);
    }

    pub fn drop_connection(&mut self) {
        self.connection.set(None);
        self.leader = Leader::default();
        self.current.forget();
    }

    fn overtaken(&mut self) -> VfsError {
        let text = "another program has written since the transaction began: begin it again";
        self.failed(VfsError::new(code::BUSY_SNAPSHOT, text))
    }

    fn lost(&mut self) -> VfsError {
        self.failed(VfsError::new(code::IOERR, "the leader was lost within the transaction: begin it again"))
    }

    /// Notes a failure. The next transaction asks the leader, since the current version may be the reason: a newer one
    /// was written, or the leader does not keep this one any more.
    pub fn failed(&mut self, error: VfsError) -> VfsError {
        self.expire();
        error.text.clone_into(&mut self.last_error);
        error
    }
}

#[cfg(test)]
pub mod tests;
