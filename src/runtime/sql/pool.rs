//! SQL threads: a connection moves to one of them with its request, and back with the result.
//!
//! Long reads have threads of their own, so that no write is queued behind them, and those with large results
//! yield to commits. Reads of similar cost share a queue, so that short ones overtake long ones without a
//! thread for each client.
//!
//! All threads keep the priority of the program: with a lower one, reads would starve beside the program's busy threads,
//! and sandboxes forbid the system call.

use std::cell::Cell;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::time::Duration;

use super::SqlConn;
use super::cost::{Elapsed, LongRead, SHORT};
use super::group::{CHECK_INTERVAL, Report, Rules, ThreadGroup};
use super::yielding::WriteActivity;
use crate::base::Time;
use crate::base::limits::{READ_THREADS_MAX, SQL_THREADS_MAX};
use crate::codec::client::RowDetail;
use crate::engine::ConnectionId;
use crate::engine::jobs::{Progress, SqlRequest};
use crate::pages::Database;
use crate::runtime::os::clock::{self, Clock};
use crate::runtime::os::{memory, threads};
use crate::session::Access;
use crate::sqlite::{ConnOptions, SqlError};

/// The expected maximum duration of a statement in each group of readers, in microseconds. The first is for
/// reads of unknown cost. Each other one takes those that cost at most its patience, and the last one all
/// that are left.
const READERS_MICROS: [u64; 6] = [16_000, 200, 2_000, 16_000, 128_000, 256_000];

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
    /// The client whose work this is.
    pub fn conn(&self) -> ConnectionId {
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

/// The event loop's end of the SQL threads.
pub struct SqlPool {
    normal: ThreadGroup,
    readers: [ThreadGroup; READERS_MICROS.len()],
    writes: Arc<WriteActivity>,
}

impl SqlPool {
    /// Starts `threads` threads, which pass results to `report`. Those for long reads start on demand.
    /// They pass results to `post`, which leaves all further work to other threads: a thread that
    /// has just used up its time slice should not hold the event loop.
    ///
    /// # Errors
    /// The system cannot start the first threads.
    pub fn start(
        threads: usize,
        clock: Clock,
        report: impl Fn(SqlDone) + Send + Sync + 'static,
        post: impl Fn(SqlDone) + Send + Sync + 'static,
    ) -> std::io::Result<Self> {
        let rules = Rules {
            name: "dqlite-sql",
            usual: threads,
            kept: threads,
            most: SQL_THREADS_MAX,
            patience: CHECK_INTERVAL,
        };
        let normal = ThreadGroup::new(rules, Arc::new(report));
        let post: Report = Arc::new(post);
        let readers = READERS_MICROS.map(Duration::from_micros).map(|patience| {
            let rules = Rules {
                name: "dqlite-read",
                usual: threads::processors(),
                kept: 0,
                most: READ_THREADS_MAX,
                patience,
            };
            ThreadGroup::new(rules, Arc::clone(&post))
        });
        // Started now: later the system may refuse a thread, and the work would wait forever.
        for _ in 0..threads {
            normal.add_thread()?;
        }
        Ok(Self { normal, readers, writes: Arc::new(WriteActivity::new(clock)) })
    }

    /// Queues work.
    pub fn submit(&mut self, work: SqlWork, now: Time) {
        self.normal.submit((work, None), now);
    }

    /// Queues a long read for which no other client waits.
    pub fn submit_long_read(&mut self, work: SqlWork, read: LongRead, now: Time) {
        let [unknown, bounded @ .., longest] = &mut self.readers;
        let readers = read.cost.map_or(unknown, |cost| {
            bounded.iter_mut().find(|group| cost <= group.patience()).unwrap_or(longest)
        });
        if readers.threads() == 0 {
            readers.grow();
        }
        // At the limit for threads or memory, long reads share the other threads.
        let group = if readers.threads() == 0 { &mut self.normal } else { readers };
        group.submit((work, read.is_large.then(|| Arc::clone(&self.writes))), now);
    }

    /// A client writes.
    pub fn handle_write(&self, now: Time) {
        self.writes.handle_write(now);
    }

    /// When [`Self::handle_timeout`] wants to be called.
    pub fn poll_timeout(&self) -> Option<Time> {
        self.readers.iter().chain([&self.normal]).filter_map(ThreadGroup::poll_timeout).min()
    }

    /// Starts the threads that waiting work needs.
    pub fn handle_timeout(&mut self, now: Time) {
        self.normal.handle_timeout(now);
        self.readers.iter_mut().for_each(|group| group.handle_timeout(now));
    }
}

/// Whether two threads can be in SQLite at the same moment.
pub fn runs_in_parallel() -> bool {
    threads::processors() > 1 && crate::sqlite::threads::mode().is_some_and(|mode| !mode.locked)
}

/// Number of statements whose processor time is measured after one that looked long.
const MEASURED: u32 = 256;

thread_local! {
    /// Statements on this thread whose processor time is still to be measured.
    static TO_MEASURE: Cell<u32> = const { Cell::new(MEASURED) };
}

/// Measures a statement. Reading the processor time is a noticeable part of the cost of a small statement. So
/// it is done only while some statements take long in elapsed time.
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
    let defensive = defensive || access != Access::Full;
    let read_only = access == Access::ReadOnly;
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
    use std::time::Duration;

    use crossbeam_channel::unbounded;

    use super::{Clock, LongRead, SqlConn, SqlDone, SqlPool, SqlWork, ThreadGroup};
    use crate::base::Time;
    use crate::codec::client::OwnedParams;
    use crate::engine::ConnectionId;
    use crate::engine::jobs::SqlRequest;
    use crate::pages::Database;
    use crate::session::Sql;
    use crate::sqlite::Interrupter;

    /// A statement that runs until it is interrupted.
    fn endless(who: u64) -> (SqlWork, Interrupter) {
        let database = Database::new(b"test", 4096, 3_040_001);
        let sql = Box::new(SqlConn::open(&database, who).unwrap());
        let endless =
            b"WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n) SELECT count(*) FROM n";
        let request =
            SqlRequest::Client(Sql::QuerySql { sql: endless.to_vec(), params: OwnedParams::default() });
        let interrupter = sql.interrupter();
        (SqlWork::Run { conn: ConnectionId(who), sql, request }, interrupter)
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
            let (work, interrupter) = endless(who);
            pool.submit(work, now);
            interrupters.push(interrupter);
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
    fn long_reads_queue_for_the_processors_and_shorter_ones_pass_them() {
        let (report, reported) = unbounded();
        let done = move |done| match done {
            SqlDone::Ran { conn, .. } => report.send(conn).unwrap(),
            _ => panic!("only statements were submitted"),
        };
        let mut pool = SqlPool::start(1, Clock::start(), |_| {}, done).unwrap();
        let mut interrupters = Vec::new();
        for (who, expected_ms) in (1..=100).map(|who| (who, 100)).chain([(0, 1)]) {
            let (work, interrupter) = endless(who);
            let read = LongRead { is_large: false, cost: Some(Duration::from_millis(expected_ms)) };
            pool.submit_long_read(work, read, Time(0));
            interrupters.push(interrupter);
        }
        (0..100).for_each(|ms| pool.handle_timeout(Time(0).after(Duration::from_millis(ms))));
        let threads: usize = pool.readers.iter().map(ThreadGroup::threads).sum();
        assert!(threads <= super::threads::processors() + 1, "{threads}");
        interrupters.pop().unwrap().interrupt();
        assert_eq!(reported.recv(), Ok(ConnectionId(0)));
        interrupters.iter().for_each(Interrupter::interrupt);
        assert_eq!(reported.iter().take(100).count(), 100);
    }
}
