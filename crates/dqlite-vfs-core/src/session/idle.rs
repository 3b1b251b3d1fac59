//! The pool: the sessions of a process that nobody is using, with their connections to the leader and their pages.
//!
//! When a database is closed, its session stays here for the next open. An open database that reads from the
//! local node needs a connection only during a transaction: it borrows a *shared* one, returns it, and keeps
//! a *claim* on it. So many readers need few connections. The claim ensures that each still has one if the
//! local node stops, since new connections are made through that node.
//!
//! Invariants: a session has either a connection or a claim, so a process has at most one connection for each
//! open database, plus the limits below. A forked child never waits for its parent's mutex.

use std::cell::LazyCell;
use std::sync::{Arc, Mutex, MutexGuard, OnceLock};
use std::time::Duration;

use dqlite_wire::{Access, Connection};

use super::{Leader, LeaderSession, NodeRun, is_leader_lost};
use crate::base::error::{VfsError, code};
use crate::base::lock;
use crate::local::node::LocalNode;
use crate::stubs::target::Target;

/// How many unclaimed sessions a process keeps before closing the oldest. With TLS, each uses descriptors on
/// two nodes.
pub(super) const IDLE_MAX: usize = 16;

/// How many shared connections the node's own process keeps in addition. A machine has only one such process.
pub(super) const HOST_SHARED_MAX: usize = 64;

/// The limit that an unclaimed session counts towards.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Quota {
    Idle,
    HostShared,
}

impl Quota {
    fn of(is_host: bool, is_shared: bool) -> Self {
        if is_host && is_shared { Self::HostShared } else { Self::Idle }
    }

    fn limit(self) -> usize {
        match self {
            Self::Idle => IDLE_MAX,
            Self::HostShared => HOST_SHARED_MAX,
        }
    }

    fn counts(self, session: &LeaderSession, is_host: bool) -> bool {
        !session.is_claimed() && Self::of(is_host, session.is_shared()) == self
    }
}

pub(super) struct SessionPool {
    pid: u32,
    /// The sessions, least recently used first.
    sessions: Mutex<Vec<LeaderSession>>,
    /// The pool of a forked child.
    next: OnceLock<Box<SessionPool>>,
}

impl SessionPool {
    pub(super) fn new(pid: u32) -> Self {
        Self { pid, sessions: Mutex::default(), next: OnceLock::new() }
    }

    /// Locks this process's sessions. Also closes sockets inherited through a fork, which would keep the
    /// leader from noticing that the parent has exited.
    pub(super) fn sessions_of(&self, pid: u32) -> MutexGuard<'_, Vec<LeaderSession>> {
        if self.pid == pid {
            return lock(&self.sessions);
        }
        if let Ok(mut copies) = self.sessions.try_lock() {
            copies.clear();
        }
        self.next.get_or_init(|| Box::new(Self::new(pid))).sessions_of(pid)
    }
}

pub(super) fn sessions() -> MutexGuard<'static, Vec<LeaderSession>> {
    static FIRST: OnceLock<SessionPool> = OnceLock::new();
    let pid = std::process::id();
    FIRST.get_or_init(|| SessionPool::new(pid)).sessions_of(pid)
}

pub fn close_shared_connections() {
    sessions().retain(|session| !session.is_shared());
}

impl LeaderSession {
    /// A session of this process to the target: one that is idle, or a new one. It has page 1, whose header SQLite reads
    /// before it begins a transaction.
    pub fn open(target: &Target) -> Result<Self, VfsError> {
        let mut session = Self::open_unconnected(target)?;
        if !session.current.cache().contains(1) {
            session.current.forget();
            Self::check_literal_name(target)?;
            session.learn_newest_version()?;
        }
        Ok(session)
    }

    /// As [`Self::open`], for a file that has page 1 from the local node. A new session connects with its first transaction.
    pub fn open_unconnected(target: &Target) -> Result<Self, VfsError> {
        Self::take_idle(target).map_or_else(|| Self::new(target), Ok)
    }

    pub fn take_idle(target: &Target) -> Option<Self> {
        Self::take_from(&mut sessions(), target)
    }

    /// Between transactions: gives up the connection if this process has started another node at the path since.
    pub fn leave_earlier_node(&mut self) -> Result<(), VfsError> {
        if self.run.is_replaced(&self.target) {
            *self = Self { counts: self.counts, ..Self::new(&self.target)? };
        }
        Ok(())
    }

    /// That also fetches its page 1.
    fn learn_newest_version(&mut self) -> Result<(), VfsError> {
        self.begin(Access::Read, Duration::ZERO)?;
        self.release();
        Ok(())
    }

    fn is_database_empty(&mut self) -> Result<bool, VfsError> {
        self.learn_newest_version()?;
        Ok(self.current.get().is_none_or(|version| version.is_empty()))
    }

    /// Fails if data is stored under the stub's name with escapes and comments taken literally, as release 2 read them.
    /// Another database must not open in its place.
    fn check_literal_name(target: &Target) -> Result<(), VfsError> {
        let Some(literal) = &target.literal else { return Ok(()) };
        let found = Self::new(&Target { database: literal.clone(), ..target.clone() })?.is_database_empty();
        if may_be_missing(&found) {
            return Ok(());
        }
        found?;
        let spelled =
            |name: &str| name.bytes().map(percent_encoding::percent_encode_byte).collect::<String>();
        let text = format!(
            "expected one database for this stub, found that it can also mean {literal:?}. To open that one, write its name \
             in the stub as {}. To open {:?}, write {}",
            percent_encoding::utf8_percent_encode(literal, percent_encoding::NON_ALPHANUMERIC),
            target.database,
            spelled(&target.database)
        );
        Err(VfsError::new(code::CANTOPEN, text))
    }

    /// The idle session to the target that was closed last: older ones may have given up their pages.
    pub(super) fn take_from(idle: &mut Vec<Self>, target: &Target) -> Option<Self> {
        let run = LazyCell::new(|| NodeRun::of(target));
        let fits = |session: &Self| session.target == *target && !session.is_claimed();
        idle.retain(|session| !fits(session) || session.run.is_same_as(&run));
        let at = idle.iter().rposition(|session| fits(session) && session.run.is_same_as(&run))?;
        Some(idle.remove(at))
    }

    /// Keeps the session for a later connection of this process.
    pub fn close(mut self) {
        self.current.stop_caching_for_workers();
        let has_shared = self.claim.is_some();
        if has_shared {
            self.borrow_connection(false);
            self.claim = None;
        }
        let directory = self.target.directory.as_deref();
        // Even a session that has only read locally is worth keeping: it saves the next connection from
        // reading the data directory.
        let is_unused = directory.is_some() && (self.counts.connects == 0 || has_shared);
        let is_host = directory.is_some_and(LocalNode::is_hosted);
        let mut idle = sessions();
        if (self.is_connected() || is_unused) && self.is_own() {
            Self { last_error: String::new(), ..self }.keep_in(&mut idle, is_host);
        }
    }

    /// Adds the session to the pool. All idle sessions together may cache as much as one open session, so the
    /// oldest drop their pages.
    pub(super) fn keep_in(self, idle: &mut Vec<Self>, is_host: bool) {
        let mut room = self.current.cache().bytes_max();
        idle.push(self);
        close_oldest(idle, Quota::HostShared, is_host);
        close_oldest(idle, Quota::Idle, is_host);
        for session in idle.iter_mut().rev() {
            match room.checked_sub(session.current.cache().bytes()) {
                Some(rest) => room = rest,
                None => session.current.forget(),
            }
        }
    }

    /// Takes a connection from the pool, unless this session has one. `may_be_claimed`: also one that others rely on.
    pub fn borrow_connection(&mut self, may_be_claimed: bool) {
        if self.is_connected() || self.target.directory.is_none() {
            return;
        }
        self.leave_parents_connection();
        let mut idle = sessions();
        self.claim = None;
        let fits = |other: &Self| {
            other.is_connected()
                && other.target == self.target
                && other.run.has_name_of(&self.run)
                && (may_be_claimed || !other.is_claimed())
        };
        // A writer's session is best left to the next writer.
        let shared = idle.iter().rposition(|other| other.is_shared() && fits(other));
        let Some(at) = shared.or_else(|| idle.iter().rposition(fits)) else { return };
        let mut other = idle.remove(at);
        drop(idle);
        let before = self.leader.leadership;
        self.swap_connections(&mut other);
        self.counts.connects += u64::from(before.is_none() || before != self.leader.leadership);
        self.leader.shared.get_or_insert_default();
        // Its version may be older than what this session has seen.
        self.expire();
    }

    /// If the pool is full, switches its oldest connection to this session's database. A new connection would evict that
    /// one anyway, and takes a handshake and several round trips instead of one.
    pub(super) fn recycle_connection(&self, will_share: bool) -> Option<Connection> {
        let directory = self.target.directory.as_deref()?;
        let is_host = LocalNode::is_hosted(directory);
        let quota = Quota::of(is_host, will_share);
        let competes = |other: &Self| quota.counts(other, is_host);
        let mut idle = sessions();
        if idle.iter().filter(|other| competes(other)).count() < quota.limit() {
            return None;
        }
        let at = idle.iter().position(|other| {
            other.is_connected()
                && competes(other)
                && other.target.directory == self.target.directory
                && other.run.is_same_as(&self.run)
        })?;
        let oldest = idle.remove(at);
        drop(idle);
        let mut connection = oldest.connection.into_inner()?;
        match connection.switch_to(&self.target.database) {
            Ok(()) => return Some(connection),
            Err(error) if is_leader_lost(&error) => self.close_idle_connections_to(connection.address()),
            // The caller dials, and reports the error if it recurs.
            Err(_) => {}
        }
        None
    }

    /// Between transactions: puts a shared connection back, with its pages.
    pub(super) fn return_connection(&mut self) {
        if !self.is_shared() || !self.is_own() {
            return;
        }
        let cache = self.current.cache().empty_copy();
        let mut other = Self::with(self.target.clone(), self.dialer.clone(), self.run.clone(), cache);
        self.swap_connections(&mut other);
        // On a connection to the same leadership, the next transaction continues the same history.
        self.leader = Leader { leadership: other.leader.leadership, ..Leader::default() };
        self.claim.clone_from(&other.leader.shared);
        sessions().push(other);
    }

    /// The connection stays with this session from now on, unless others rely on it.
    pub(super) fn keep_connection(&mut self) {
        if !self.is_claimed() {
            self.leader.shared = None;
        }
    }

    /// The leader is lost. Its connections in the pool are closed too, or a borrower would wait for it once more.
    pub(super) fn leave_leader(&mut self) {
        self.close_idle_connections_to(self.leader());
        self.drop_connection();
    }

    fn close_idle_connections_to(&self, leader: &str) {
        if self.target.directory.is_some() {
            sessions().retain(|it| it.target.directory != self.target.directory || it.leader() != leader);
        }
    }

    /// Exchanges connections, transactions, versions and pages.
    pub fn exchange(&mut self, other: &mut Self) {
        self.counts.connects += u64::from(self.leadership() != other.leadership());
        self.swap_connections(other);
        self.current.stop_caching_for_workers();
    }

    fn swap_connections(&mut self, other: &mut Self) {
        std::mem::swap(&mut self.connection, &mut other.connection);
        std::mem::swap(&mut self.leader, &mut other.leader);
        std::mem::swap(&mut self.run, &mut other.run);
        std::mem::swap(&mut self.current, &mut other.current);
        std::mem::swap(&mut self.access, &mut other.access);
    }

    fn is_shared(&self) -> bool {
        self.leader.shared.is_some()
    }

    /// Whether another session has a claim on the connection.
    fn is_claimed(&self) -> bool {
        self.leader.shared.as_ref().is_some_and(|shared| Arc::strong_count(shared) > 1)
    }
}

/// Whether a database is empty, or the certificate hides it or may not create it.
fn may_be_missing(is_empty: &Result<bool, VfsError>) -> bool {
    match is_empty {
        Ok(is_empty) => *is_empty,
        Err(error) => [code::AUTH, code::CANTOPEN].contains(&error.code),
    }
}

/// Closes the oldest sessions beyond the quota.
fn close_oldest(idle: &mut Vec<LeaderSession>, quota: Quota, is_host: bool) {
    let counts = |session: &LeaderSession| quota.counts(session, is_host);
    let mut excess = idle.iter().filter(|session| counts(session)).count().saturating_sub(quota.limit());
    idle.retain(|session| {
        let is_closed = excess > 0 && counts(session);
        excess -= usize::from(is_closed);
        !is_closed
    });
}
