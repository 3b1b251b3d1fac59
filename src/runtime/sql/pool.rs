//! SQL threads: a connection moves to one of them with its request, and back with the result. The
//! [scheduler](super::scheduler) decides, and this module carries its effects out.
//!
//! All threads keep the priority of the program: with a lower one, reads would starve beside the program's busy threads,
//! and sandboxes forbid the system call.

mod seat;

use std::collections::BTreeMap;
use std::io;
use std::num::NonZero;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, OnceLock};
use std::time::Duration;

use crossbeam_channel::{Receiver, RecvTimeoutError, Sender, bounded};
use dqlite_os::threads::{Allowance, Demand, allowance};

use super::cost::Expected;
use super::lane::{Estimate, Side};
use super::scheduler::{CHECK_INTERVAL, Config, Effect, Scheduler, ThreadId};
use super::slice;
use super::work::{SqlDone, SqlWork, execute};
use super::yielding::{self, WriteActivity};
use crate::base::limits::{SQL_STACK_BYTES, SQL_THREADS_MAX};
use crate::base::{Time, lock};
use crate::engine::ConnectionId;
use crate::node::logged::Logged;
use crate::platform::ThreadProbe;
use crate::runtime::os::clock::Clock;
use crate::runtime::os::threads;
use crate::{sqlite, vfs};
pub use seat::Seat;

/// How long an additional thread stays without work.
const IDLE: Duration = Duration::from_secs(5);

/// While work waits because of the process's limits, they are read again at this interval.
const LIMITS_INTERVAL: Duration = Duration::from_millis(100);

/// One for writes and one for reads.
const ESSENTIAL_THREADS: usize = 2;

/// With these, long reads use two processors, and short ones still overtake them.
const BASIC_THREADS: usize = 4;

/// Receives the results.
type Report = Box<dyn Fn(SqlDone) + Send + Sync>;

/// How many statements run at once.
#[derive(Clone, Copy, Debug)]
pub struct PoolSize {
    /// The threads that stay while they are idle.
    pub kept: usize,
    /// Long statements of a similar cost. `None`: one for each processor.
    pub long: Option<NonZero<usize>>,
}

struct Job {
    work: SqlWork,
    side: Side,
    /// It is a read with a large result, and yields to commits.
    is_large: bool,
}

/// A job, and the processor time that it may use at first.
type Turn = (Job, Duration);

/// The event loop's end of the SQL threads. They end when it is dropped.
pub struct SqlPool {
    shared: Arc<Shared>,
    /// Set while work may be waiting.
    check_at: Option<Time>,
}

struct Shared {
    state: Mutex<State>,
    clock: Clock,
    writes: Arc<WriteActivity>,
    report: Report,
    post: Report,
}

struct State {
    scheduler: Scheduler<Job>,
    threads: BTreeMap<ThreadId, SqlThread>,
    next_thread: u64,
    limits_read_at: Time,
    logged: Logged,
    /// The event loop calls [`SqlPool::handle_timeout`] until no work waits.
    is_checked: bool,
    is_closed: bool,
}

struct SqlThread {
    /// `None` for a guest.
    jobs: Option<Sender<Turn>>,
    meter: Arc<Meter>,
}

/// The processor time of a thread's current statement.
struct Meter {
    probe: OnceLock<ThreadProbe>,
    /// The thread's processor time in nanoseconds when the statement began, or [`Self::IDLE`].
    began: AtomicU64,
    /// The thread waits here while its statement is paused.
    resumed: Condvar,
}

impl SqlPool {
    /// Starts the threads that are kept. Results of reads go to `post`, which leaves all further work to other threads: a thread
    /// that has just used up its time slice should not hold the event loop. The other results go to `report`.
    ///
    /// # Errors
    /// The system cannot start the first thread.
    pub fn start(
        size: PoolSize,
        clock: Clock,
        report: impl Fn(SqlDone) + Send + Sync + 'static,
        post: impl Fn(SqlDone) + Send + Sync + 'static,
    ) -> io::Result<Self> {
        let config = Config {
            kept: size.kept,
            first_places: (2 * threads::processors()).max(size.kept),
            long_places: size.long.map_or_else(threads::processors, |it| it.get().min(SQL_THREADS_MAX)),
        };
        let state = State {
            scheduler: Scheduler::new(config, SQL_THREADS_MAX),
            threads: BTreeMap::new(),
            next_thread: 0,
            limits_read_at: clock.now(),
            logged: Logged::default(),
            is_checked: false,
            is_closed: false,
        };
        let shared = Arc::new(Shared {
            state: Mutex::new(state),
            clock,
            writes: Arc::new(WriteActivity::new(clock)),
            report: Box::new(report),
            post: Box::new(post),
        });
        let pool = Self { shared, check_at: None };
        // Started now: later the system may refuse a thread, and the work would wait forever.
        for _ in 0..size.kept.min(pool.shared.allowance(0).threads) {
            pool.shared.add_thread()?;
        }
        Ok(pool)
    }

    /// Queues work.
    pub fn submit(&mut self, work: SqlWork, expected: Expected, now: Time) {
        let conn = work.conn();
        let Expected { estimate, is_large, .. } =
            if work.is_interrupted() { Expected::TRIVIAL } else { expected };
        let job = Job { work, side: estimate.side, is_large: is_large && estimate.side == Side::Reads };
        let mut state = self.shared.lock();
        state.scheduler.handle_work(conn, estimate, job, now);
        if self.shared.dispatch(state) {
            self.handle_waiting(now);
        }
    }

    /// The seat for the client's work on the loop thread. If the work turns out to be long, it queues like any other.
    pub fn guest(&self, conn: ConnectionId, estimate: Estimate) -> Seat {
        Seat { shared: Arc::clone(&self.shared), thread: None, guest: Some((conn, estimate)) }
    }

    /// Work has begun to wait.
    pub fn handle_waiting(&mut self, now: Time) {
        self.check_at.get_or_insert(now.after(CHECK_INTERVAL));
    }

    /// The client's work was interrupted. If it waits, it overtakes all statements.
    pub fn handle_interrupt(&mut self, conn: ConnectionId, now: Time) {
        let mut state = self.shared.lock();
        state.scheduler.handle_interrupt(conn);
        if self.shared.dispatch(state) {
            self.handle_waiting(now);
        }
    }

    /// A client writes.
    pub fn handle_write(&self, now: Time) {
        self.shared.writes.handle_write(now);
    }

    /// When [`Self::handle_timeout`] wants to be called.
    pub fn poll_timeout(&self) -> Option<Time> {
        self.check_at
    }

    /// Starts the work that has waited for statements which are blocked or overdue.
    pub fn handle_timeout(&mut self, now: Time) {
        if self.check_at.take_if(|at| *at <= now).is_none() {
            return;
        }
        let mut state = self.shared.lock();
        state.is_checked = state.scheduler.has_waiting();
        if !state.is_checked {
            return;
        }
        // Statements that take turns at one lock sleep without being blocked.
        let takes_turns = sqlite::threads::mode().is_some_and(|mode| mode.locked);
        let State { scheduler, threads, .. } = &mut *state;
        let used = |thread| threads.get(&thread)?.meter.used();
        let is_asleep = |thread| {
            if takes_turns { Some(false) } else { threads.get(&thread)?.meter.probe.get()?.is_asleep() }
        };
        scheduler.handle_time(now);
        scheduler.handle_check(used, is_asleep);
        if now.since(state.limits_read_at) >= LIMITS_INTERVAL && state.scheduler.is_limited() {
            state = self.shared.read_limits(state).0;
        }
        self.shared.dispatch(state);
        self.handle_waiting(now);
    }
}

impl Drop for SqlPool {
    /// Each thread ends after its statement. Work that still waits is dropped with the last one.
    fn drop(&mut self) {
        let mut state = self.shared.lock();
        state.is_closed = true;
        std::mem::take(&mut state.threads).values().for_each(|thread| thread.meter.resumed.notify_one());
    }
}

impl State {
    fn next_id(&mut self) -> ThreadId {
        self.next_thread += 1;
        ThreadId(self.next_thread)
    }

    /// Makes the calling thread known to the scheduler.
    fn add_guest(&mut self, conn: ConnectionId, estimate: Estimate) -> ThreadId {
        let id = self.next_id();
        let meter = Arc::new(Meter::new());
        meter.probe.get_or_init(ThreadProbe::current);
        meter.begin();
        self.threads.insert(id, SqlThread { jobs: None, meter });
        self.scheduler.handle_guest(id, conn, estimate);
        id
    }
}

impl Shared {
    fn lock(&self) -> MutexGuard<'_, State> {
        lock(&self.state)
    }

    /// Carries out the scheduler's effects, each without the lock: a woken thread may take the processor. Returns whether work has
    /// begun to wait, so that the event loop must begin its checks.
    fn dispatch<'a>(self: &'a Arc<Self>, mut state: MutexGuard<'a, State>) -> bool {
        while !state.is_closed {
            match state.scheduler.poll_effect() {
                None => {
                    return state.scheduler.has_waiting() && !std::mem::replace(&mut state.is_checked, true);
                }
                Some(Effect::Run(thread, job, slice)) => {
                    let jobs = state.threads.get(&thread).and_then(|thread| thread.jobs.clone());
                    let has_waiting = state.scheduler.has_waiting();
                    drop(state);
                    if jobs.is_none_or(|jobs| jobs.try_send((job, slice)).is_err()) {
                        log::error!("the SQL threads have ended");
                    }
                    if !has_waiting {
                        break;
                    }
                }
                Some(Effect::Resume(thread)) => {
                    let meter = state.threads.get(&thread).map(|thread| Arc::clone(&thread.meter));
                    drop(state);
                    meter.inspect(|meter| meter.resumed.notify_one());
                }
                Some(Effect::StartThread) => self.grow(state),
            }
            state = self.lock();
        }
        false
    }

    /// Like [`Self::dispatch`], for a thread that does not have the event loop.
    fn dispatch_aside<'a>(self: &'a Arc<Self>, state: MutexGuard<'a, State>) {
        if self.dispatch(state) {
            (self.post)(SqlDone::Waiting);
        }
    }

    fn grow<'a>(self: &'a Arc<Self>, state: MutexGuard<'a, State>) {
        let (mut state, allowed) = self.read_limits(state);
        if allowed.threads <= state.scheduler.threads() {
            return state.scheduler.handle_start(None);
        }
        drop(state);
        if let Err(error) = self.add_thread() {
            let mut state = self.lock();
            state.scheduler.handle_start(None);
            state.logged.warn(&format!("no further SQL thread: {error}"), self.clock.now());
        }
    }

    fn read_limits<'a>(&'a self, state: MutexGuard<'a, State>) -> (MutexGuard<'a, State>, Allowance) {
        let running = state.scheduler.threads();
        drop(state);
        let allowed = self.allowance(running);
        let now = self.clock.now();
        let mut state = self.lock();
        state.limits_read_at = now;
        state.scheduler.handle_limit(allowed.threads);
        if let Some(limit) = allowed.limited_by.filter(|_| state.scheduler.is_limited()) {
            state
                .logged
                .warn(&format!("no further SQL thread: the host program keeps the rest of {limit}"), now);
        }
        (state, allowed)
    }

    fn allowance(&self, running: usize) -> Allowance {
        allowance(Demand {
            running,
            stack_bytes: SQL_STACK_BYTES,
            essential: ESSENTIAL_THREADS,
            basic: BASIC_THREADS,
            most: SQL_THREADS_MAX,
            leaves: 0,
        })
    }

    fn add_thread(self: &Arc<Self>) -> io::Result<()> {
        let id = self.lock().next_id();
        let (jobs, received) = bounded(1);
        let meter = Arc::new(Meter::new());
        let shared = Arc::clone(self);
        let own_meter = Arc::clone(&meter);
        threads::start_for_sql("dqlite-sql", move || shared.serve(id, &received, &own_meter))?;
        let mut state = self.lock();
        if !state.is_closed {
            state.threads.insert(id, SqlThread { jobs: Some(jobs), meter });
            state.scheduler.handle_start(Some(id));
        }
        Ok(())
    }

    fn serve(self: &Arc<Self>, id: ThreadId, jobs: &Receiver<Turn>, meter: &Meter) {
        meter.probe.get_or_init(ThreadProbe::current);
        loop {
            match jobs.recv_timeout(IDLE) {
                Ok(turn) => self.run(id, turn, meter),
                Err(RecvTimeoutError::Disconnected) => return,
                Err(RecvTimeoutError::Timeout) => {
                    vfs::free_chunks();
                    let mut state = self.lock();
                    if state.scheduler.handle_idle(id) {
                        state.threads.remove(&id);
                    }
                }
            }
        }
    }

    fn run(self: &Arc<Self>, id: ThreadId, (job, time): Turn, meter: &Meter) {
        let Job { work, side, is_large } = job;
        let seat = Seat { shared: Arc::clone(self), thread: Some(id), guest: None };
        yielding::yield_to(is_large.then(|| Arc::clone(&self.writes)));
        meter.begin();
        let (done, _, has_stopped) = slice::run(seat, side, time, || vfs::keeping_chunks(|| execute(work)));
        meter.end();
        yielding::yield_to(None);
        let mut state = self.lock();
        match done {
            SqlDone::Ran { conn, sql, .. } if has_stopped => {
                let work = SqlWork::Resume { conn, sql };
                let is_interrupted = work.is_interrupted();
                state.scheduler.handle_stopped(id, Job { work, side, is_large });
                if is_interrupted {
                    state.scheduler.handle_interrupt(conn);
                }
                self.dispatch_aside(state);
            }
            done => {
                state.scheduler.handle_finished(id, done.whole_cost());
                self.dispatch_aside(state);
                match side {
                    Side::Writes => (self.report)(done),
                    Side::Reads => (self.post)(done),
                }
            }
        }
    }
}

impl Meter {
    const IDLE: u64 = u64::MAX;

    fn new() -> Self {
        Self { probe: OnceLock::new(), began: AtomicU64::new(Self::IDLE), resumed: Condvar::new() }
    }

    fn begin(&self) {
        self.began.store(self.read().unwrap_or(Self::IDLE), Ordering::Release);
    }

    fn end(&self) {
        self.began.store(Self::IDLE, Ordering::Release);
    }

    fn used(&self) -> Option<Duration> {
        let began = self.began.load(Ordering::Acquire);
        if began == Self::IDLE {
            return None;
        }
        Some(Duration::from_nanos(self.read()?.saturating_sub(began)))
    }

    fn read(&self) -> Option<u64> {
        u64::try_from(self.probe.get()?.processor_time()?.as_nanos()).ok()
    }
}

#[cfg(test)]
mod tests;
