//! SQL threads: a connection moves to one of them with its request, and back with the result. The
//! [scheduler](super::scheduler) decides, and this module carries its effects out.
//!
//! All threads keep the priority of the program: with a lower one, reads would starve beside the program's busy threads,
//! and sandboxes forbid the system call.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::io;
use std::num::NonZero;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock};
use std::time::Duration;

use crossbeam_channel::{Receiver, RecvTimeoutError, Sender, bounded};
use dqlite_os::threads::{Allowance, Demand, allowance};

use super::cost::Expected;
use super::lane::Side;
use super::scheduler::{CHECK_INTERVAL, Config, Effect, Scheduler, ThreadId};
use super::work::{SqlDone, SqlWork, execute};
use super::yielding::{self, WriteActivity};
use crate::base::limits::{SQL_STACK_BYTES, SQL_THREADS_MAX};
use crate::base::{Time, lock};
use crate::engine::ConnectionId;
use crate::node::logged::Logged;
use crate::platform::ThreadProbe;
use crate::runtime::os::clock::Clock;
use crate::runtime::os::threads;
use crate::vfs;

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
    is_closed: bool,
}

struct SqlThread {
    jobs: Sender<Job>,
    meter: Arc<Meter>,
}

/// The processor time of a thread's current statement.
struct Meter {
    probe: OnceLock<ThreadProbe>,
    /// The thread's processor time in nanoseconds when the statement began, or [`Self::IDLE`].
    began: AtomicU64,
}

thread_local! {
    static OWN: RefCell<Option<(Arc<Shared>, ThreadId)>> = const { RefCell::new(None) };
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
        let short_places = threads::processors().max(size.kept);
        let config = Config {
            kept: size.kept,
            short_places,
            long_places: size.long.map_or_else(threads::processors, |it| it.get().min(SQL_THREADS_MAX)),
            takes_turns: crate::sqlite::threads::mode().is_some_and(|mode| mode.locked),
        };
        let state = State {
            scheduler: Scheduler::new(config, SQL_THREADS_MAX),
            threads: BTreeMap::new(),
            next_thread: 0,
            limits_read_at: clock.now(),
            logged: Logged::default(),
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
        state.scheduler.handle_work(conn, estimate, job);
        if self.shared.dispatch(state, now) {
            self.check_at.get_or_insert(now.after(CHECK_INTERVAL));
        }
    }

    /// The client's work was interrupted. If it still waits, it overtakes all statements.
    pub fn handle_interrupt(&self, conn: ConnectionId, now: Time) {
        if self.check_at.is_some() {
            let mut state = self.shared.lock();
            state.scheduler.handle_interrupt(conn);
            self.shared.dispatch(state, now);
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
        if !state.scheduler.has_waiting() {
            return;
        }
        let State { scheduler, threads, .. } = &mut *state;
        let used = |thread| threads.get(&thread)?.meter.used();
        let is_asleep = |thread| threads.get(&thread)?.meter.probe.get()?.is_asleep();
        // The process may have been paused since `now`.
        scheduler.handle_check(used, is_asleep, self.shared.clock.now());
        if now.since(state.limits_read_at) >= LIMITS_INTERVAL && state.scheduler.is_limited() {
            state = self.shared.read_limits(state).0;
        }
        if self.shared.dispatch(state, now) {
            self.check_at = Some(now.after(CHECK_INTERVAL));
        }
    }
}

impl Drop for SqlPool {
    /// Each thread ends after its statement. Work that still waits is dropped with the last one.
    fn drop(&mut self) {
        let mut state = self.shared.lock();
        state.is_closed = true;
        state.threads.clear();
    }
}

/// Runs `wait`, in which this thread needs no processor.
pub fn while_blocked<R>(wait: impl FnOnce() -> R) -> R {
    let Some((shared, thread)) = OWN.with_borrow(Clone::clone) else { return wait() };
    let mut state = shared.lock();
    state.scheduler.handle_disk_wait(thread, true);
    shared.dispatch(state, shared.clock.now());
    let result = wait();
    shared.lock().scheduler.handle_disk_wait(thread, false);
    result
}

impl Shared {
    fn lock(&self) -> MutexGuard<'_, State> {
        lock(&self.state)
    }

    /// Carries out the scheduler's effects, each without the lock: a woken thread may take the processor. Returns whether work waits.
    fn dispatch<'a>(self: &'a Arc<Self>, mut state: MutexGuard<'a, State>, now: Time) -> bool {
        while !state.is_closed {
            match state.scheduler.poll_effect(now) {
                None => return state.scheduler.has_waiting(),
                Some(Effect::Run(thread, job)) => {
                    let jobs = state.threads.get(&thread).map(|thread| thread.jobs.clone());
                    let has_waiting = state.scheduler.has_waiting();
                    drop(state);
                    if jobs.is_none_or(|jobs| jobs.try_send(job).is_err()) {
                        log::error!("the SQL threads have ended");
                    }
                    if !has_waiting {
                        break;
                    }
                }
                Some(Effect::StartThread) => self.grow(state),
            }
            state = self.lock();
        }
        false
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
        let id = {
            let mut state = self.lock();
            state.next_thread += 1;
            ThreadId(state.next_thread)
        };
        let (jobs, received) = bounded(1);
        let meter = Arc::new(Meter { probe: OnceLock::new(), began: AtomicU64::new(Meter::IDLE) });
        let shared = Arc::clone(self);
        let own_meter = Arc::clone(&meter);
        threads::start_for_sql("dqlite-sql", move || shared.serve(id, &received, &own_meter))?;
        let mut state = self.lock();
        if !state.is_closed {
            state.threads.insert(id, SqlThread { jobs, meter });
            state.scheduler.handle_start(Some(id));
        }
        Ok(())
    }

    fn serve(self: &Arc<Self>, id: ThreadId, jobs: &Receiver<Job>, meter: &Meter) {
        OWN.set(Some((Arc::clone(self), id)));
        meter.probe.get_or_init(ThreadProbe::current);
        loop {
            match jobs.recv_timeout(IDLE) {
                Ok(job) => self.run(id, job, meter),
                // Waiting work must not be dropped by a destructor of a thread-local value, since closing a connection uses others.
                Err(RecvTimeoutError::Disconnected) => return OWN.set(None),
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

    fn run(self: &Arc<Self>, id: ThreadId, job: Job, meter: &Meter) {
        yielding::yield_to(job.is_large.then(|| Arc::clone(&self.writes)));
        let done = meter.measure(|| vfs::keeping_chunks(|| execute(job.work)));
        yielding::yield_to(None);
        let now = self.clock.now();
        let mut state = self.lock();
        state.scheduler.handle_finished(id, now);
        self.dispatch(state, now);
        match job.side {
            Side::Writes => (self.report)(done),
            Side::Reads => (self.post)(done),
        }
    }
}

impl Meter {
    const IDLE: u64 = u64::MAX;

    fn measure<R>(&self, statement: impl FnOnce() -> R) -> R {
        self.began.store(self.read().unwrap_or(Self::IDLE), Ordering::Release);
        let result = statement();
        self.began.store(Self::IDLE, Ordering::Release);
        result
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
