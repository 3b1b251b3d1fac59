//! SQL threads: a connection moves to one of them with its request, and back with the result.
//!
//! A few threads are enough while statements are short. When work waits and no statement finishes, another
//! thread starts, so that no client waits for another one's long statement. Idle threads end again.
//!
//! Long reads have threads of their own, so that no write is queued behind them, and those with large results yield to
//! commits. All threads keep the priority of the program: with a lower one, reads would starve beside the program's
//! busy threads, and sandboxes forbid the system call.

use std::cell::Cell;
use std::num::NonZero;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::thread::available_parallelism;
use std::time::Duration;

use crossbeam_channel::{Receiver, RecvTimeoutError, Sender, unbounded};

use super::SqlConn;
use super::cost::{Elapsed, SHORT};
use super::yielding::{self, WriteActivity};
use crate::base::Time;
use crate::codec::client::RowDetail;
use crate::engine::ConnectionId;
use crate::engine::jobs::{Progress, SqlRequest};
use crate::pages::Database;
use crate::runtime::os::clock::{self, Clock};
use crate::runtime::os::{memory, threads};
use crate::session::Access;
use crate::sqlite::{ConnOptions, SqlError};

/// How long work may wait without any finished statement before another thread starts.
const GROW_DELAY: Duration = Duration::from_millis(2);

/// How long an additional thread stays without work.
const IDLE: Duration = Duration::from_secs(5);

/// Limit for threads; beyond it, work waits for a statement to end.
const THREADS_MAX: usize = crate::base::limits::SQL_THREADS_MAX;

/// Work on a connection.
pub enum SqlWork {
    Open {
        /// The client of the new connection.
        conn: ConnectionId,
        /// The database to open.
        database: Arc<Database>,
        detail: RowDetail,
        defensive: bool,
        access: Access,
    },
    Run {
        conn: ConnectionId,
        sql: Box<SqlConn>,
        request: SqlRequest,
    },
    /// Continue the request whose last rows were sent.
    Resume {
        conn: ConnectionId,
        sql: Box<SqlConn>,
    },
    /// Roll back and close.
    Close {
        conn: ConnectionId,
        sql: Box<SqlConn>,
    },
}

impl SqlWork {
    fn conn(&self) -> ConnectionId {
        match self {
            Self::Open { conn, .. }
            | Self::Run { conn, .. }
            | Self::Resume { conn, .. }
            | Self::Close { conn, .. } => *conn,
        }
    }
}

/// Result of the work.
pub enum SqlDone {
    /// The connection was opened.
    Opened {
        conn: ConnectionId,
        /// The connection, or the reason why there is none.
        sql: Result<Box<SqlConn>, SqlError>,
    },
    /// The request ended, or waits for something.
    Ran {
        conn: ConnectionId,
        sql: Box<SqlConn>,
        progress: Progress,
        /// Duration of the run.
        spent: Elapsed,
    },
    /// The thread panicked or a rollback failed, and the connection is lost: rolled back and closed.
    Broken { conn: ConnectionId },
    /// The connection is closed.
    Closed { conn: ConnectionId },
}

/// Work in a queue, and the writes to which it yields.
type Queued = (SqlWork, Option<Arc<WriteActivity>>);

/// Receives the results.
type Report = Arc<dyn Fn(SqlDone) + Send + Sync>;

/// The event loop's end of the SQL threads.
pub struct SqlPool {
    normal: ThreadGroup,
    readers: ThreadGroup,
    writes: Arc<WriteActivity>,
}

impl SqlPool {
    /// Starts `threads` threads, which pass results to `report`. Those for long reads start on demand.
    /// They pass results to `post`, which leaves all further work to other threads: a thread that
    /// has just used up its time slice should not hold the event loop.
    ///
    /// # Errors
    /// The system has no room for the first threads.
    pub fn start(
        threads: usize,
        clock: Clock,
        report: impl Fn(SqlDone) + Send + Sync + 'static,
        post: impl Fn(SqlDone) + Send + Sync + 'static,
    ) -> std::io::Result<Self> {
        let normal =
            ThreadGroup::new(Rules { name: "dqlite-sql", usual: threads, kept: threads }, Arc::new(report));
        let processors = available_parallelism().map_or(1, NonZero::get);
        let readers =
            ThreadGroup::new(Rules { name: "dqlite-read", usual: processors, kept: 0 }, Arc::new(post));
        // Started now: later the system may refuse a thread, and the work would wait for ever.
        for _ in 0..threads {
            normal.add_thread()?;
        }
        Ok(Self { normal, readers, writes: Arc::new(WriteActivity::new(clock)) })
    }

    /// Queues work.
    pub fn submit(&mut self, work: SqlWork, now: Time) {
        self.normal.submit((work, None), now);
    }

    /// Queues a long read for which no other client waits. With `yields`, commits get its processor first.
    pub fn submit_long_read(&mut self, work: SqlWork, yields: bool, now: Time) {
        if self.readers.threads() == 0 {
            self.readers.grow();
        }
        // At the limit for threads or memory, long reads share the other threads.
        let group = if self.readers.threads() == 0 { &mut self.normal } else { &mut self.readers };
        group.submit((work, yields.then(|| Arc::clone(&self.writes))), now);
    }

    /// A client writes.
    pub fn handle_write(&self, now: Time) {
        self.writes.handle_write(now);
    }

    /// When [`Self::handle_timeout`] wants to be called.
    #[must_use]
    pub fn poll_timeout(&self) -> Option<Time> {
        Time::earliest([&self.normal, &self.readers].map(|group| group.check.map(|(at, _)| at)))
    }

    /// Starts another thread when work waits and nothing has finished for a while.
    pub fn handle_timeout(&mut self, now: Time) {
        self.normal.handle_timeout(now);
        self.readers.handle_timeout(now);
    }
}

/// Threads that share one queue.
struct ThreadGroup {
    rules: Rules,
    work: Sender<Queued>,
    shared: Arc<Shared>,
    receiver: Receiver<Queued>,
    report: Report,
    submitted: u64,
    check: Option<(Time, u64)>,
    /// Whether the last attempt to start a thread failed.
    refused: bool,
}

#[derive(Clone, Copy)]
struct Rules {
    /// The name of the threads.
    name: &'static str,
    /// Up to this number, threads start as soon as there is work for them.
    usual: usize,
    /// This number of threads stays without work.
    kept: usize,
}

#[derive(Default)]
struct Shared {
    threads: AtomicUsize,
    finished: AtomicU64,
}

impl ThreadGroup {
    fn new(rules: Rules, report: Report) -> Self {
        let (work, receiver) = unbounded();
        Self {
            // A 32-bit process may see more processors than it has addresses for stacks.
            rules: Rules { usual: rules.usual.min(THREADS_MAX), ..rules },
            work,
            shared: Arc::default(),
            receiver,
            report,
            submitted: 0,
            check: None,
            refused: false,
        }
    }

    fn submit(&mut self, work: Queued, now: Time) {
        self.submitted += 1;
        // This value holds a receiver itself, so the channel cannot be closed.
        if self.work.send(work).is_err() {
            log::error!("the SQL threads have ended");
        }
        if self.threads() < self.rules.usual.min(self.running()) {
            self.grow();
        }
        if self.check.is_none() {
            self.check = Some((now.after(GROW_DELAY), self.shared.finished.load(Ordering::Acquire)));
        }
    }

    fn handle_timeout(&mut self, now: Time) {
        let Some((at, finished_then)) = self.check else { return };
        if now < at {
            return;
        }
        let finished = self.shared.finished.load(Ordering::Acquire);
        if self.has_waiting() && finished == finished_then && self.threads() < THREADS_MAX {
            self.grow();
        }
        self.check = self.has_waiting().then(|| (now.after(GROW_DELAY), finished));
    }

    fn has_waiting(&self) -> bool {
        self.running() > self.threads()
    }

    fn threads(&self) -> usize {
        self.shared.threads.load(Ordering::Acquire)
    }

    fn running(&self) -> usize {
        let finished = self.shared.finished.load(Ordering::Acquire);
        usize::try_from(self.submitted.saturating_sub(finished)).unwrap_or(usize::MAX)
    }

    fn grow(&mut self) {
        let added = self.add_thread();
        if let Err(error) = &added
            && !self.refused
        {
            log::warn!("no further SQL thread: {error}");
        }
        self.refused = added.is_err();
    }

    fn add_thread(&self) -> std::io::Result<()> {
        let (receiver, report, shared, rules) =
            (self.receiver.clone(), Arc::clone(&self.report), Arc::clone(&self.shared), self.rules);
        shared.threads.fetch_add(1, Ordering::AcqRel);
        let result = threads::start_for_sql(rules.name, move || {
            serve(&receiver, &*report, &shared, rules.kept);
        });
        if result.is_err() {
            self.shared.threads.fetch_sub(1, Ordering::AcqRel);
        }
        result.map(drop)
    }
}

fn serve(work: &Receiver<Queued>, report: &dyn Fn(SqlDone), shared: &Shared, kept: usize) {
    loop {
        match work.recv_timeout(IDLE) {
            Ok((work, writes)) => {
                yielding::yield_to(writes);
                let done = execute(work);
                yielding::yield_to(None);
                shared.finished.fetch_add(1, Ordering::AcqRel);
                report(done);
            }
            Err(RecvTimeoutError::Disconnected) => return,
            Err(RecvTimeoutError::Timeout) => {
                let leave = shared
                    .threads
                    .fetch_update(Ordering::AcqRel, Ordering::Acquire, |threads| {
                        (threads > kept).then(|| threads - 1)
                    })
                    .is_ok();
                if leave && work.is_empty() {
                    return;
                }
                if leave {
                    // Work came in this moment, and counts on this thread.
                    shared.threads.fetch_add(1, Ordering::AcqRel);
                }
            }
        }
    }
}

/// Number of statements whose processor time is measured after one that looked long.
const MEASURED: u32 = 256;

thread_local! {
    /// Statements on this thread whose processor time is still to be measured.
    static TO_MEASURE: Cell<u32> = const { Cell::new(MEASURED) };
}

/// Measures a statement. Reading the processor time costs as much as a part of a small statement. So it is
/// done only while some statements take long by the clock.
struct Stopwatch {
    clock: Clock,
    cpu: Option<Duration>,
}

impl Stopwatch {
    fn begin() -> Self {
        let left = TO_MEASURE.get();
        TO_MEASURE.set(left.saturating_sub(1));
        Self { clock: Clock::start(), cpu: (left > 0).then(clock::thread_cpu) }
    }

    fn spent(&self) -> Elapsed {
        let took = self.clock.now().since(Time(0));
        let long = took > SHORT;
        if long {
            TO_MEASURE.set(MEASURED);
        }
        let cpu =
            if long { self.cpu.map(|before| clock::thread_cpu().saturating_sub(before)) } else { Some(took) };
        Elapsed { cpu, taken_over: false }
    }
}

/// Does the work on this thread, for as long as it takes.
pub(in crate::runtime) fn execute(work: SqlWork) -> SqlDone {
    let conn = work.conn();
    catch_unwind(AssertUnwindSafe(|| perform(work))).unwrap_or_else(|_| {
        log::error!("client {}: a thread panicked in a statement; its connection is closed", conn.0);
        SqlDone::Broken { conn }
    })
}

/// The settings of SQLite for a client with this access, on a node that is `defensive` or not.
fn options(defensive: bool, access: Access) -> ConnOptions {
    let (defensive, read_only) = (defensive || access != Access::Full, access == Access::ReadOnly);
    ConnOptions { defensive, read_only, ..ConnOptions::default() }
}

fn perform(work: SqlWork) -> SqlDone {
    let stopwatch = Stopwatch::begin();
    match work {
        SqlWork::Open { conn, database, detail, defensive, access } => SqlDone::Opened {
            conn,
            sql: SqlConn::open_with(&database, conn.0, options(defensive, access))
                .map(|sql| Box::new(sql.with_detail(detail))),
        },
        SqlWork::Run { conn, mut sql, request } => {
            let progress = sql.start(request);
            ran(conn, sql, progress, stopwatch.spent())
        }
        SqlWork::Resume { conn, mut sql } => {
            let progress = sql.resume();
            ran(conn, sql, progress, stopwatch.spent())
        }
        SqlWork::Close { conn, sql } => {
            drop(sql);
            memory::count_closed_connection(|body| threads::start("dqlite-drop", body).is_ok());
            SqlDone::Closed { conn }
        }
    }
}

fn ran(conn: ConnectionId, sql: Box<SqlConn>, progress: Progress, spent: Elapsed) -> SqlDone {
    let Some(error) = sql.failed_rollback() else { return SqlDone::Ran { conn, sql, progress, spent } };
    log::error!("a transaction cannot be rolled back: {error}; its connection is closed");
    SqlDone::Broken { conn }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::Ordering;

    use crossbeam_channel::unbounded;

    use super::{Clock, Rules, SqlConn, SqlDone, SqlPool, SqlWork, THREADS_MAX, ThreadGroup};
    use crate::base::Time;
    use crate::codec::client::OwnedParams;
    use crate::engine::ConnectionId;
    use crate::engine::jobs::SqlRequest;
    use crate::pages::Database;
    use crate::session::Sql;
    use crate::sqlite::Interrupter;

    /// Submits a statement that runs until it is interrupted.
    fn submit_endless(pool: &mut SqlPool, who: u64, now: Time) -> Interrupter {
        let database = Database::new(b"test", 4096, 3_040_001);
        let sql = Box::new(SqlConn::open(&database, who).unwrap());
        let endless =
            b"WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n) SELECT count(*) FROM n";
        let request =
            SqlRequest::Client(Sql::QuerySql { sql: endless.to_vec(), params: OwnedParams::default() });
        let interrupter = sql.interrupter();
        pool.submit(SqlWork::Run { conn: ConnectionId(who), sql, request }, now);
        interrupter
    }

    #[test]
    fn the_event_loop_is_woken_for_work_that_waits_and_not_for_statements_that_run() {
        let (report, reported) = unbounded();
        let done = move |done| match done {
            SqlDone::Ran { conn, .. } => report.send(conn).unwrap(),
            _ => panic!("only statements were submitted"),
        };
        let mut pool = SqlPool::start(1, Clock::start(), done, |_| {}).unwrap();
        let mut interrupters = Vec::new();
        let mut now = Time(0);
        for who in [1, 2] {
            interrupters.push(submit_endless(&mut pool, who, now));
            now = pool.poll_timeout().expect("it may have to wait");
            pool.handle_timeout(now);
            assert_eq!(pool.poll_timeout(), None, "it has a thread");
        }
        // The second one does not wait for the first one.
        for who in [2, 1] {
            interrupters.pop().unwrap().interrupt();
            assert_eq!(reported.recv(), Ok(ConnectionId(who)));
        }
    }

    #[test]
    fn more_processors_than_the_limit_give_no_more_threads() {
        let rules = Rules { name: "dqlite-read", usual: 2 * THREADS_MAX, kept: 1 };
        let mut group = ThreadGroup::new(rules, Arc::new(|_| {}));
        // As if the largest number of threads were busy.
        group.shared.threads.store(THREADS_MAX, Ordering::Release);
        group.submitted = THREADS_MAX as u64;
        let sql = Box::new(SqlConn::open(&Database::new(b"test", 4096, 3_040_001), 1).unwrap());
        group.submit((SqlWork::Close { conn: ConnectionId(1), sql }, None), Time(0));
        assert_eq!(group.threads(), THREADS_MAX);
    }
}
