//! One client: its session, its SQLite connection, and its current request.
//!
//! A client has at most one current request. A request that needs SQL passes these steps: wait for a
//! leader (`Queued`), wait for the write lock, run, wait for the commit, reply (all in `SqlState`). The
//! commit is that of the version which the request made or read. Rows in several messages return to "run"
//! after each message.
//!
//! This file defines the state, and the submodules the steps. No step of a client touches another client.

mod cancel;
mod connection;
mod failures;
mod replacement;
mod statements;
mod transactions;

use std::collections::BTreeMap;
use std::sync::Arc;

use super::context::Context;
use super::linearizable_reads::{Confirmation, ReadQueue};
use super::pages::{LastRequest, Program};
use crate::base::{BrokenInvariant, Time, VersionSeq};
use crate::codec::client::RowDetail;
use crate::codec::client::activity::{ActiveConnection, State};
use crate::codec::client::follow::Subscription;
use crate::engine::activity::{ConnectionTrace, SlowLog, StatementText};
use crate::engine::class::StatementClass;
use crate::engine::jobs::{SqlRequest, Stage};
use crate::engine::wait::WaitPragma;
use crate::engine::{ConnectionId, DatabaseId};
use crate::node::stats::ClientCounters;
use crate::session::{Access, Reply, Session, SessionEvent, Sql};

pub(super) struct Client {
    session: Session,
    /// A request that this node cannot serve yet.
    queued: Option<Queued>,
    sql: SqlState,
    /// The database of the SQLite connection.
    database: Option<DatabaseId>,
    options: OpenOptions,
    statements: Statements,
    transaction: Transaction,
    /// Tracks the leadership confirmation that makes this client's reads linearizable.
    confirmation: Confirmation,
    /// Extra state for a client that runs SQLite itself.
    program: Program,
    trace: ConnectionTrace,
    gone: bool,
    /// When the client last sent bytes. `None` if it has received a large result since, which it may still be reading:
    /// sockets and proxies buffer megabytes, so the node cannot see its progress.
    silent_since: Option<Time>,
}

/// A request that waits until this node serves clients as the leader.
#[derive(Debug)]
pub(super) enum Queued {
    /// Open this database. The request also waits until the client's earlier connection is closed.
    Open(Vec<u8>),
    Sql(Sql),
    Dump {
        name: Vec<u8>,
        in_parts: bool,
    },
    Follow(Box<Subscription>),
    /// `PRAGMA dqlite_wait`, which waits for a commit.
    Wait,
    /// Change the cluster. The request also waits for the end of another change.
    Change(SessionEvent),
}

/// The client's SQLite connection, and the state of its current request.
#[derive(Debug)]
enum SqlState {
    /// There is no connection.
    None,
    Opening,
    /// The connection has no request.
    Idle,
    /// The request waits for the write lock. `request` is `None` if it has already started and is to be
    /// resumed.
    AwaitsLock {
        request: Option<SqlRequest>,
        since: Time,
    },
    Running,
    /// An internal rollback or statement reset is running. It has no reply.
    CleaningUp,
    /// Leadership was lost, or the client has left, while a request ran or the connection was being opened.
    /// The result is discarded, and the connection closed.
    Cancelled {
        /// Whether the client waits for a reply.
        replies: bool,
    },
    /// The reply waits for the commit of the version that it depends on, and then for a read index if it needs one.
    HoldsReply {
        reply: Reply,
        version: Option<VersionSeq>,
    },
    /// Rows were sent. The request continues when the client has read them.
    SendsRows,
    /// The connection is being closed, and has no request.
    Closing,
}

/// How the client has opened its database.
#[derive(Default)]
struct OpenOptions {
    follower_reads: bool,
    detail: RowDetail,
    /// The database was quarantined when it was opened, so the client may only replace or delete it. SQLite
    /// may have cached the damage, so the connection never shows any data.
    only_replaces: bool,
}

/// The client's prepared statements, and what is known of the statement of its current request.
#[derive(Default)]
struct Statements {
    prepared: BTreeMap<u32, (StatementClass, Option<Arc<StatementText>>)>,
    preparing: Option<(u32, StatementClass)>,
    running: Option<StatementClass>,
    /// The first version of the current request that changes a page.
    changed_from: Option<VersionSeq>,
    cancellation: Option<cancel::Cancellation>,
}

/// A client's transaction, as of its last request.
#[derive(Default)]
struct Transaction {
    stage: Stage,
    /// The version that the transaction has read, if only blind replies have followed: none has waited for its commit.
    provisional: Option<VersionSeq>,
    /// The client must begin or end a transaction before its statements run again.
    is_lost: bool,
    /// The transaction reads an old version that takes too much memory, and is being stopped.
    is_stopping: bool,
}

impl Client {
    pub fn new(conn: ConnectionId, public_id: u64) -> Self {
        Self {
            session: Session::default(),
            queued: None,
            sql: SqlState::None,
            database: None,
            options: OpenOptions::default(),
            statements: Statements::default(),
            transaction: Transaction::default(),
            confirmation: Confirmation::new(conn),
            program: Program::default(),
            trace: ConnectionTrace::new(public_id),
            gone: false,
            silent_since: None,
        }
    }

    /// The session, unless the client has left.
    pub fn session(&self) -> Option<&Session> {
        (!self.gone).then_some(&self.session)
    }

    pub fn database(&self) -> Option<DatabaseId> {
        self.database
    }

    pub fn running_statement(&self) -> Option<StatementClass> {
        self.statements.running
    }

    pub fn prepared_count(&self) -> usize {
        self.statements.prepared.len()
    }

    pub fn silent_since(&self) -> Option<Time> {
        self.silent_since
    }

    /// The last request for pages, if the client runs SQLite itself.
    pub fn last_pages_request(&self) -> Option<LastRequest> {
        self.program.last_request()
    }

    pub fn resumes_commit(&self) -> bool {
        self.program.resumes_commit()
    }

    pub fn wants_follower_reads(&self) -> bool {
        self.options.follower_reads
    }

    pub fn only_replaces(&self) -> bool {
        self.options.only_replaces
    }

    pub fn wants_bytes(&self) -> bool {
        // Nobody polls the session while the connection is cleaned up.
        !self.gone && self.session.wants_read() && (!self.is_cleaning_up() || self.session.has_room())
    }

    pub fn has_queued(&self) -> bool {
        self.queued.is_some()
    }

    /// Whether the connection is open and has no request.
    pub fn is_idle(&self) -> bool {
        matches!(self.sql, SqlState::Idle)
    }

    pub fn is_in_transaction(&self) -> bool {
        self.transaction.stage != Stage::None || self.transaction.is_lost
    }

    /// The `PRAGMA dqlite_wait` that a request runs. `None` if more statements follow: such a text goes to
    /// SQLite.
    pub fn wait_pragma(&self, sql: &Sql) -> Option<WaitPragma> {
        match sql {
            Sql::Exec { stmt, .. } | Sql::Query { stmt, .. } => self.statements.prepared.get(stmt)?.0.wait,
            Sql::ExecSql { sql, .. } | Sql::QuerySql { sql, .. } => {
                WaitPragma::parse(sql).and_then(|(pragma, has_tail)| (!has_tail).then_some(pragma))
            }
            Sql::Prepare { .. } | Sql::Finalize { .. } | Sql::Pages(_) => None,
        }
    }

    pub fn holds_reply(&self) -> bool {
        matches!(self.sql, SqlState::HoldsReply { .. })
    }

    /// Whether the connection is open, and no thread runs a request on it.
    pub fn runs_nothing(&self) -> bool {
        matches!(
            self.sql,
            SqlState::Idle | SqlState::AwaitsLock { .. } | SqlState::HoldsReply { .. } | SqlState::SendsRows
        )
    }

    /// Whether the current request may still pin a version.
    pub fn may_pin(&self) -> bool {
        matches!(self.sql, SqlState::Running | SqlState::AwaitsLock { .. })
    }

    pub fn commits_soon(&self) -> bool {
        self.program.autocommits() && matches!(self.sql, SqlState::Idle | SqlState::Running)
    }

    /// Whether the client has left, and has no SQLite connection any more.
    pub fn is_finished(&self) -> bool {
        self.gone && matches!(self.sql, SqlState::None)
    }

    /// Whether a request without a reply runs. The client's next request waits for its end.
    fn is_cleaning_up(&self) -> bool {
        matches!(self.sql, SqlState::CleaningUp | SqlState::Cancelled { replies: false })
    }

    /// Whether the client may only read. Such a client never waits for the write lock, and gets no reservation.
    fn is_read_only(&self) -> bool {
        self.session.access() == Access::ReadOnly
    }

    pub fn refuse_open(&mut self, reason: String) {
        self.session.refuse_open(reason);
    }

    /// The first `count` bytes of the output were sent. Returns whether that was all.
    pub fn handle_written(&mut self, count: usize) -> bool {
        self.session.handle_written(count);
        self.session.output().is_empty()
    }

    pub fn queue(&mut self, request: Queued) {
        debug_assert!(self.queued.is_none(), "a queued request must not be replaced before its reply");
        self.queued = Some(request);
    }

    pub fn take_queued(&mut self, wanted: impl FnOnce(&Queued) -> bool) -> Option<Queued> {
        self.queued.take_if(|queued| wanted(queued))
    }
}

/// A client borrowed for one step, together with the node state that the step may use.
pub(super) struct ActiveClient<'a, 'n> {
    conn: ConnectionId,
    client: &'a mut Client,
    reads: &'a mut ReadQueue,
    counters: &'a mut ClientCounters,
    node: &'a mut Context<'n>,
    needs_poll: bool,
    broken: Option<BrokenInvariant>,
}

/// The client's state as it is shown to an administrator.
impl Client {
    pub fn trace(&self) -> &ConnectionTrace {
        &self.trace
    }

    /// When the request began to wait for the write lock, if it is waiting.
    pub fn waits_since(&self) -> Option<Time> {
        if let SqlState::AwaitsLock { since, .. } = self.sql { Some(since) } else { None }
    }

    pub fn handle_refused_writer(&mut self, since: Time) {
        self.trace.handle_refused_writer(since);
    }

    pub fn check_slow(&mut self, holds_lock: bool, log: &mut SlowLog, now: Time) {
        self.trace.check(self.state(holds_lock) == Some(State::Running), holds_lock, log, now);
    }

    /// The client's state and times, if it has a request or a transaction.
    pub fn activity(&self, holds_lock: bool, waiter: Option<Time>, now: Time) -> Option<ActiveConnection> {
        let mut entry = self.trace.times(self.state(holds_lock)?, holds_lock, waiter, now);
        if matches!(entry.state, State::Queued | State::Watching) {
            entry.age_ns = self.silent_since.map_or(0, |since| now.0.saturating_sub(since.0));
        }
        Some(entry)
    }

    fn state(&self, holds_lock: bool) -> Option<State> {
        match (&self.queued, &self.sql) {
            (Some(Queued::Sql(_)), _) => Some(State::Queued),
            (Some(Queued::Wait), _) => Some(State::Watching),
            (_, SqlState::Running | SqlState::CleaningUp | SqlState::Cancelled { .. }) => {
                Some(State::Running)
            }
            (_, SqlState::AwaitsLock { .. }) => Some(State::Waiting),
            (_, SqlState::HoldsReply { .. }) => Some(State::Committing),
            (_, SqlState::SendsRows) => Some(State::Sending),
            (_, SqlState::Idle | SqlState::None | SqlState::Opening | SqlState::Closing) => {
                (holds_lock || self.transaction.stage != Stage::None).then_some(State::Idle)
            }
        }
    }
}
