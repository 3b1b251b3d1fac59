//! A session's connection, shared with a timer thread that acts between SQLite's calls.
//!
//! The timer sends keep-alives during long statements, and releases a write lock that was taken early but not
//! used. The thread runs only while it has such work.
//!
//! Invariants: if a request fails on the timer thread, no other is sent until that failure has been reported.
//! A forked process never takes the mutex, which the parent's timer may have held.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError, Weak};
use std::thread::Thread;
use std::time::{Duration, Instant};

use dqlite_wire::{Access, Connection, Error, PageSet, Witness};

use crate::base::process;
use crate::base::program::Probe;

/// The interval between keep-alives while a statement is running.
const KEEPALIVE: Duration = Duration::from_millis(250);

/// How long a write lock that was taken early may stay unused. Other writers may be waiting for it.
pub const UNUSED_MAX: Duration = Duration::from_millis(20);

/// The maximum age of such a lock, including time spent fetching pages or waiting for the response that
/// grants it.
const EARLY_MAX: Duration = Duration::from_millis(250);

/// The purpose of a write lock that was taken before SQLite asked for it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Early {
    /// For the next statement. It was asked for along with a commit.
    Next,
    /// For the open transaction, which is expected to write.
    Reserved,
}

#[derive(Clone, Copy)]
struct EarlyLock {
    purpose: Early,
    since: Instant,
    /// When the lock is released unless it has been claimed.
    until: Instant,
}

impl EarlyLock {
    fn new(purpose: Early, since: Instant) -> Self {
        Self { purpose, since, until: (Instant::now() + UNUSED_MAX).min(since + EARLY_MAX) }
    }
}

#[derive(Default)]
struct State {
    connection: Option<Connection>,
    failure: Option<Error>,
    /// The answer to the request for [`Early::Next`] is not read yet.
    is_answer_due: bool,
    /// The version in that answer, if only position requests have followed.
    granted: Option<(u64, u64)>,
    /// A read that began with a position request is open, so its version must outlast the early lock.
    is_reading: bool,
    early: Option<EarlyLock>,
    /// The probe and the time of its next check, while SQLite holds the write lock.
    probe: Option<(Probe, Instant)>,
    /// The timer thread, and when it will next wake.
    timer: Option<(Thread, Instant)>,
}

#[derive(Default)]
struct Shared {
    state: Mutex<State>,
    /// SQLite has read or written a page since the last check.
    was_used: AtomicBool,
}

impl Shared {
    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Connections that have taken a lock early, with their processes.
static EARLY: Mutex<Vec<(u32, Weak<Shared>)>> = Mutex::new(Vec::new());

/// Releases all early locks before a fork or exit. Otherwise a parent could exit, ending its timer, while a
/// child's copy of the socket keeps the lock held.
extern "C" fn give_back_all() {
    let _must_not_reach_c = std::panic::catch_unwind(|| {
        let Ok(connections) = EARLY.try_lock().map(|connections| connections.clone()) else { return };
        let own = connections.iter().filter(|(pid, _)| *pid == std::process::id());
        for shared in own.filter_map(|(_, shared)| shared.upgrade()) {
            // A connection that is locked is in use, or its timer is giving the lock back.
            if let Ok(mut state) = shared.state.try_lock() {
                state.give_back();
            }
        }
    });
}

pub struct SharedConnection {
    shared: Arc<Shared>,
    /// The process that made the connection.
    pub(super) pid: u32,
    /// The leader, while there is a connection.
    address: Option<String>,
    is_listed: bool,
}

impl SharedConnection {
    pub fn new(pid: u32) -> Self {
        Self { shared: Arc::default(), pid, address: None, is_listed: false }
    }

    /// Whether the connection belongs to this process, rather than being inherited through a fork.
    pub fn is_own(&self) -> bool {
        self.pid == std::process::id()
    }

    pub fn address(&self) -> Option<&str> {
        self.address.as_deref()
    }

    fn state(&self) -> Option<MutexGuard<'_, State>> {
        self.is_own().then(|| self.shared.lock())
    }

    /// Gives up the connection, unless a request on it has failed.
    pub fn into_inner(self) -> Option<Connection> {
        let mut state = self.state()?;
        state.read_due_answer();
        if state.failure.is_some() { None } else { state.connection.take() }
    }

    /// Replaces the connection.
    pub fn set(&mut self, connection: Option<Connection>) {
        self.address = connection.as_ref().map(|connection| connection.address().to_owned());
        if let Some(mut state) = self.state() {
            state.connection = connection;
            state.failure = None;
            state.early = None;
            state.is_answer_due = false;
            state.granted = None;
            state.is_reading = false;
        }
    }

    /// Makes a request. `None` without a connection.
    pub fn ask<T>(
        &self,
        request: impl FnOnce(&mut Connection) -> Result<T, Error>,
    ) -> Option<Result<T, Error>> {
        let mut state = self.state()?;
        let answer = state.ask(request);
        if let Some(lock) = state.early.as_mut().filter(|it| it.purpose == Early::Reserved) {
            *lock = EarlyLock::new(lock.purpose, lock.since);
        }
        answer
    }

    /// Makes a position request, which begins a read without pages. A read would release a lock held for the
    /// next statement, so in that case the lock's version is confirmed instead.
    pub fn ask_position(&self, witness: Option<Witness>) -> Option<Result<PageSet, Error>> {
        let mut state = self.state()?;
        state.early.take_if(|it| it.purpose != Early::Next || it.until <= Instant::now());
        let version = state.read_due_answer();
        let granted = if state.early.is_some() { version } else { None };
        let has_lock = granted.is_some();
        // A reader does not promise a release. Otherwise a leader that is handing over would hold back its
        // writers for a read that does not need the leader.
        let answer = state.ask(|leader| {
            if has_lock {
                leader.begin_pages(Access::Upgrade, None, Duration::ZERO, 0, true)
            } else {
                leader.ask_position(witness)
            }
        });
        if !has_lock {
            state.early = None;
        }
        state.granted = granted;
        state.is_reading = has_lock;
        answer
    }

    /// Keeps the write lock alive while the probe or [`Self::note_use`] shows activity. After a call with
    /// `None`, the previous probe is never called again.
    pub fn watch(&self, probe: Option<Probe>) {
        if let Some(mut state) = self.state() {
            state.probe = probe.map(|probe| (probe, Instant::now() + KEEPALIVE));
            // Without a timer a long statement counts as idle, and fails with that reason.
            let _runs = self.set_timer(&mut state);
        }
    }

    pub fn note_use(&self) {
        self.shared.was_used.store(true, Ordering::Relaxed);
    }

    /// Whether a lock may be taken early. That requires the handlers that release it on fork and exit, which
    /// this installs.
    pub fn may_lock_early(&mut self) -> bool {
        static HAS_HANDLER: OnceLock<bool> = OnceLock::new();
        if !self.is_listed
            && let Ok(mut connections) = EARLY.try_lock()
            && *HAS_HANDLER.get_or_init(|| process::before_fork_and_exit(give_back_all))
        {
            connections.retain(|(_, shared)| shared.strong_count() > 0);
            connections.push((self.pid, Arc::downgrade(&self.shared)));
            self.is_listed = true;
        }
        self.is_listed
    }

    /// Records that the write lock was taken early, or requested in the case of [`Early::Next`]. It is
    /// released unless it is claimed soon.
    pub fn keep_early(&self, early: Early, since: Instant) {
        let Some(mut state) = self.state() else { return };
        state.early = Some(EarlyLock::new(early, since));
        state.is_answer_due = early == Early::Next;
        if !self.set_timer(&mut state) {
            state.give_back();
        }
    }

    /// Called at the end of a transaction. Returns true if its version is to be released later, together with
    /// the lock for the next statement.
    pub fn defer_release(&self) -> bool {
        let Some(mut state) = self.state() else { return false };
        state.is_reading = false;
        state.early.is_some_and(|it| it.purpose == Early::Next)
    }

    /// Claims the lock for the next statement, and returns its version. After `None`, the caller's next
    /// transaction releases any such lock.
    pub fn claim_next(&self) -> Option<(u64, u64)> {
        let mut state = self.state()?;
        let EarlyLock { purpose, until, .. } = state.early.take()?;
        // A process that was suspended may have lost it long ago.
        let is_fresh = purpose == Early::Next && Instant::now() < until;
        let granted = state.read_due_answer();
        if is_fresh { granted } else { None }
    }

    /// Takes over the lock that is reserved for the open transaction. False if there is none any more.
    pub fn claim_reserved(&self) -> bool {
        let is_reserved = |lock: &mut EarlyLock| lock.purpose == Early::Reserved;
        self.state().is_some_and(|mut state| state.early.take_if(is_reserved).is_some())
    }

    /// Makes sure that the timer wakes in time. False if there is no thread for it.
    fn set_timer(&self, state: &mut State) -> bool {
        let Some(due) = state.due() else { return true };
        match &mut state.timer {
            Some((_, wakes)) if *wakes <= due => {}
            Some((thread, wakes)) => {
                *wakes = due;
                thread.unpark();
            }
            None => {
                let shared = Arc::downgrade(&self.shared);
                state.timer = process::spawn(move || run_timer(&shared)).map(|thread| (thread, due));
            }
        }
        state.timer.is_some()
    }
}

impl Drop for SharedConnection {
    fn drop(&mut self) {
        // Empty the state now, since the timer thread may briefly keep it alive.
        if let Some(State { timer: Some((thread, _)), .. }) =
            self.state().map(|mut it| std::mem::take(&mut *it))
        {
            thread.unpark();
        }
    }
}

fn run_timer(shared: &Weak<Shared>) {
    // It starts with a sleep: most transactions are over before their first check.
    let step = || {
        let shared = shared.upgrade()?;
        let mut state = shared.lock();
        let (thread, wakes) = state.timer.take()?;
        let wakes = if Instant::now() < wakes { wakes } else { state.handle_timeout(&shared.was_used)? };
        state.timer = Some((thread, wakes));
        Some(wakes)
    };
    while let Some(wakes) = step() {
        std::thread::park_timeout(wakes.saturating_duration_since(Instant::now()));
    }
}

impl State {
    fn ask<T>(
        &mut self,
        request: impl FnOnce(&mut Connection) -> Result<T, Error>,
    ) -> Option<Result<T, Error>> {
        self.read_due_answer();
        let connection = self.connection.as_mut()?;
        Some(self.failure.take().map_or_else(|| request(connection), Err))
    }

    /// The version on which the lock for the next statement was granted.
    fn read_due_answer(&mut self) -> Option<(u64, u64)> {
        if !std::mem::take(&mut self.is_answer_due) {
            return self.granted.take();
        }
        match self.connection.as_mut()?.next_begun() {
            Ok(set) => return Some(set.version),
            // Another program has the lock, or the next request is refused too.
            Err(Error::Refused { .. }) => {}
            Err(error) => self.failure = Some(error),
        }
        None
    }

    fn due(&self) -> Option<Instant> {
        self.early.map(|it| it.until).into_iter().chain(self.probe.as_ref().map(|(_, at)| *at)).min()
    }

    /// Performs the work that is due, and returns when to wake next.
    fn handle_timeout(&mut self, was_used: &AtomicBool) -> Option<Instant> {
        let now = Instant::now();
        if self.early.is_some_and(|it| it.until <= now) {
            self.give_back();
        }
        if let Some((probe, at)) = self.probe.as_mut().filter(|(_, at)| *at <= now) {
            *at = now + KEEPALIVE;
            if was_used.swap(false, Ordering::Relaxed) || probe() {
                // Any request restarts the leader's idle timeout.
                self.failure = self.ask(|connection| connection.read_pages(&[])).and_then(Result::err);
            }
        }
        self.due()
    }

    /// Gives back a lock that was taken early.
    fn give_back(&mut self) {
        let Some(EarlyLock { purpose, .. }) = self.early.take() else { return };
        let releases = purpose == Early::Next && !std::mem::take(&mut self.is_reading);
        let ended = self.ask(|connection| {
            connection.end_pages()?;
            if releases { connection.release_pages() } else { Ok(()) }
        });
        if let (Some(Err(error)), Some(connection)) = (ended, &self.connection) {
            // As after a broken connection, the session makes a new one, and the leader ends what the old one had.
            let address = connection.address().to_owned();
            let error = std::io::Error::other(error.to_string());
            self.failure = Some(Error::Io { address, error });
        }
    }
}
