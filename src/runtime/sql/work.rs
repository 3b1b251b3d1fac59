//! A piece of work on a client's connection, for whichever thread gets it, and its result.

use std::cell::Cell;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::time::Duration;

use super::SqlConn;
use super::cost::{Elapsed, SHORT};
use crate::base::Time;
use crate::codec::client::RowDetail;
use crate::engine::ConnectionId;
use crate::engine::jobs::{Progress, SqlRequest};
use crate::pages::Database;
use crate::runtime::os::clock::{self, Clock};
use crate::runtime::os::{memory, threads};
use crate::session::Access;
use crate::sqlite::{ConnOptions, SqlError};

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

    /// Whether this is a request that will end as soon as it begins.
    pub fn is_interrupted(&self) -> bool {
        matches!(self, Self::Run { sql, .. } | Self::Resume { sql, .. } if sql.conn.is_interrupted())
    }

    /// Whether its connection has the write lock, or has reserved it: other clients wait for it.
    pub fn holds_lock(&self) -> bool {
        match self {
            Self::Open { .. } => false,
            Self::Run { request: SqlRequest::Reserved(_), .. } => true,
            Self::Run { sql, .. } | Self::Resume { sql, .. } | Self::Close { sql, .. } => sql.holds_lock(),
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
    /// A running statement has gone back to a queue, which the event loop must now check.
    Waiting,
}

impl SqlDone {
    /// The processor time of a run that was measured and not interrupted, or else zero.
    pub(super) fn whole_cost(&self) -> Duration {
        match self {
            Self::Ran { spent: Elapsed { cpu: Some(cpu), is_interrupted: false, .. }, .. } => *cpu,
            _ => Duration::ZERO,
        }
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
        Elapsed { cpu, ..Elapsed::default() }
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
    let spent = Elapsed { is_interrupted: sql.conn.is_interrupted(), ..spent };
    let Some(error) = sql.failed_rollback() else { return SqlDone::Ran { conn, sql, progress, spent } };
    log::error!("a transaction cannot be rolled back: {error}; its connection is closed");
    SqlDone::Broken { conn }
}
