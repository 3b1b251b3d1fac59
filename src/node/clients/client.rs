//! One client: its session, its SQLite connection, and its current request.
//!
//! A client has at most one current request. A request that needs SQL passes these steps: wait for a
//! leader (`Queued`), wait for the write lock, run, wait for the commit, reply (all in `SqlState`). The
//! commit is that of the version which the request made or read. Rows in several messages return to "run"
//! after each message.
//!
//! This file opens and closes the connection and sends replies. No step of a client touches another client.

mod activity;
mod cancel;
mod failures;
mod statements;
mod transactions;

use std::collections::BTreeMap;
use std::sync::Arc;

use super::context::Context;
use super::follower_reads::{check_follower_reads, not_leader};
use super::linearizable_reads::{Confirmation, ReadQueue};
use super::pages::{LastRequest, Program};
use crate::base::Time;
use crate::codec::client::follow::Subscription;
use crate::codec::client::{Failure, RowDetail, failure};
use crate::engine::activity::{ConnectionTrace, StatementText};
use crate::engine::class::StatementClass;
use crate::engine::databases::DatabaseState;
use crate::engine::jobs::{SqlRequest, Stage};
use crate::engine::wait::WaitPragma;
use crate::engine::{ConnectionId, DatabaseId};
use crate::node::effect::Effect;
use crate::node::stats::ClientCounters;
use crate::session::{Access, Reply, Session, SessionEvent, Sql};

pub(super) struct Client {
    session: Session,
    /// A request that waits for this node.
    queued: Option<Queued>,
    sql: SqlState,
    /// The database of the SQLite connection.
    database: Option<DatabaseId>,
    options: OpenOptions,
    statements: Statements,
    transaction: Transaction,
    /// What replies need to be linearizable.
    confirmation: Confirmation,
    /// Known of a client that runs SQLite itself.
    program: Program,
    trace: ConnectionTrace,
    gone: bool,
    /// When the client last sent bytes. `None` if it has got a large result since, which it may still be reading:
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
    /// The request waits for the write lock: to start, or without `request` to continue.
    AwaitsLock {
        request: Option<SqlRequest>,
        since: Time,
    },
    Running,
    /// A request of this node runs, a rollback or a reset, which has no reply.
    CleaningUp,
    /// Leadership was lost, or the client has left, while a request ran or the connection was being opened.
    /// The result is discarded, and the connection closed.
    Cancelled {
        /// Whether the client waits for a reply.
        replies: bool,
    },
    /// The reply waits for the commit of the version that it depends on.
    HoldsReply(Reply),
    /// Rows were sent. The request continues when the client has read them.
    SendsRows,
    /// The connection is being closed, and has no request.
    Closing,
}

/// What the client's OPEN requested.
#[derive(Default)]
struct OpenOptions {
    follower_reads: bool,
    detail: RowDetail,
}

/// The client's prepared statements, and what is known of the statement of its current request.
#[derive(Default)]
struct Statements {
    prepared: BTreeMap<u32, (StatementClass, Option<Arc<StatementText>>)>,
    preparing: Option<(u32, StatementClass)>,
    running: Option<StatementClass>,
    /// The first version of the current request that changes a page.
    changed_from: Option<u64>,
    cancellation: Option<cancel::Cancellation>,
}

/// A client's transaction, as of its last request.
#[derive(Default)]
struct Transaction {
    stage: Stage,
    /// The newest version that provisional replies have shown.
    provisional: Option<u64>,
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

    pub fn wants_follower_reads(&self) -> bool {
        self.options.follower_reads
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

    /// The `PRAGMA dqlite_wait` that a request runs. SQLite gets texts with further statements.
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
        matches!(self.sql, SqlState::HoldsReply(_))
    }

    /// Whether the connection is open, and no thread runs a request on it.
    pub fn runs_nothing(&self) -> bool {
        matches!(
            self.sql,
            SqlState::Idle | SqlState::AwaitsLock { .. } | SqlState::HoldsReply(_) | SqlState::SendsRows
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
        self.queued = Some(request);
    }

    pub fn take_queued(&mut self, wanted: impl FnOnce(&Queued) -> bool) -> Option<Queued> {
        self.queued.take_if(|queued| wanted(queued))
    }
}

/// A client during one step, with all that the step may touch.
pub(super) struct ActiveClient<'a, 'n> {
    conn: ConnectionId,
    client: &'a mut Client,
    reads: &'a mut ReadQueue,
    counters: &'a mut ClientCounters,
    node: &'a mut Context<'n>,
    goes_on: bool,
}

impl<'a, 'n> ActiveClient<'a, 'n> {
    pub fn new(
        conn: ConnectionId,
        client: &'a mut Client,
        reads: &'a mut ReadQueue,
        counters: &'a mut ClientCounters,
        node: &'a mut Context<'n>,
    ) -> Self {
        Self { conn, client, reads, counters, node, goes_on: false }
    }

    /// Whether the session may have a new event after this step.
    pub fn goes_on(&self) -> bool {
        self.goes_on
    }

    pub fn handle_bytes(&mut self, bytes: &[u8]) {
        self.client.session.handle_bytes(bytes);
        (self.client.silent_since, self.goes_on) = (Some(self.node.now), true);
    }

    pub fn handle_eof(&mut self) {
        self.client.session.handle_eof();
        self.goes_on = true;
    }

    pub fn poll_event(&mut self) -> Option<SessionEvent> {
        self.advance_cancel();
        if self.client.gone || self.client.is_cleaning_up() {
            return None;
        }
        let event = self.client.session.poll_event(self.node.replica.is_leading());
        // The session may have replied by itself.
        if event.is_none() && !self.client.session.output().is_empty() {
            self.node.outbox.push(Effect::Flush { conn: self.conn });
        }
        event
    }

    /// Replies to the current request and goes on with the next.
    pub fn reply(&mut self, reply: Reply) {
        self.end_request(reply);
        self.goes_on = true;
    }

    fn fail(&mut self, failure: Failure) {
        self.reply(Reply::Failure(failure));
    }

    fn end_request(&mut self, reply: Reply) {
        self.client.queued = None;
        self.client.confirmation.handle_replied();
        self.trace_wait();
        self.client.trace.handle_end(reply.failure_code(), &mut self.counters.activity, self.node.now);
        let statements = &mut self.client.statements;
        statements.changed_from = None;
        // The session counts a statement as prepared with this reply, too.
        if let (Some((stmt, prepared)), Reply::Prepared { .. }) = (statements.preparing.take(), &reply) {
            statements.prepared.insert(stmt, (prepared, self.client.trace.text()));
        }
        if let Reply::Failure(failure) = &reply {
            self.counters.handle_failure(failure);
        }
        self.send(reply);
    }

    /// Sends a reply, or a part of one.
    pub fn send(&mut self, reply: Reply) {
        self.client.session.handle_reply(reply);
        self.node.outbox.push(Effect::Flush { conn: self.conn });
    }

    /// Replies to the question for the leader.
    pub fn name_leader(&mut self, reply: Reply) {
        self.client.confirmation.handle_leader_named(self.node.replica.is_leading());
        self.reply(reply);
    }

    /// Whether a request that is answered without SQLite may be answered now. If not, the request is queued or has failed.
    pub fn is_confirmed(&mut self, request: Queued) -> bool {
        if !self.node.replica.is_leading() {
            // A backup asks for the leader first, and leadership may have ended since.
            let wants_leader = self.client.confirmation.has_named_itself()
                && matches!(request, Queued::Dump { in_parts: true, .. });
            if wants_leader {
                self.fail(failure::NOT_LEADER);
            }
            return !wants_leader;
        }
        // A new leader may still be applying what was acknowledged.
        let is_confirmed =
            self.node.replica.is_ready() && self.client.confirmation.confirm_request(self.reads, self.node);
        if !is_confirmed {
            self.client.queue(request);
        }
        is_confirmed
    }

    pub fn handle_open(&mut self, name: Vec<u8>, follower_reads: bool, detail: RowDetail) {
        self.client.options = OpenOptions { follower_reads, detail };
        self.check_open(name);
    }

    fn check_open(&mut self, name: Vec<u8>) {
        let exists = self.node.databases.find(&name).is_some();
        if !exists && !crate::session::is_name_allowed(&name) {
            self.fail(failure::name_not_allowed(&name));
        } else if self.node.replica.is_ready() {
            self.open(name);
        } else if self.node.replica.is_leading() {
            self.client.queue(Queued::Open(name));
        } else {
            match check_follower_reads(self.client.options.follower_reads, self.node) {
                Ok(()) if exists => self.open(name),
                // Only a leader creates databases.
                Ok(()) => self.fail(not_leader("this node has no database of this name")),
                Err(failure) => self.fail(failure),
            }
        }
    }

    pub fn open(&mut self, name: Vec<u8>) {
        if let Err(failure) = self.node.check_intact(|it| it == name) {
            return self.fail(failure);
        }
        if !matches!(self.client.sql, SqlState::None) {
            // The connection from an earlier leadership is still being closed.
            return self.client.queue(Queued::Open(name));
        }
        if self.client.is_read_only() && self.node.databases.find(&name).is_none() {
            if self.is_confirmed(Queued::Open(name)) {
                self.fail(failure::not_created());
            }
            return;
        }
        let db = self.node.databases.open(&name);
        let Some(database) = self.node.databases.get(db).map(|state| Arc::clone(&state.database)) else {
            return;
        };
        (self.client.database, self.client.sql) = (Some(db), SqlState::Opening);
        let (detail, access) = (self.client.options.detail, self.client.session.access());
        self.node.outbox.push(Effect::OpenSql { conn: self.conn, database, detail, access });
    }

    /// The SQLite connection is open, or could not be opened.
    pub fn handle_opened(&mut self, result: Result<(), Failure>) {
        match (result, std::mem::replace(&mut self.client.sql, SqlState::Idle)) {
            (Ok(()), SqlState::Cancelled { replies }) => {
                self.close_sql();
                if replies {
                    self.fail(failure::NOT_LEADER);
                }
            }
            (Ok(()), _) => self.reply(Reply::Opened),
            (Err(failure), _) => {
                self.handle_closed();
                if !self.client.gone {
                    self.fail(failure);
                }
            }
        }
    }

    /// The client has left: its transaction is rolled back.
    pub fn leave(&mut self) {
        self.client.gone = true;
        self.close_sql();
    }

    /// Rolls back and closes the SQLite connection, if there is one. A request that runs there is interrupted first.
    fn close_sql(&mut self) {
        self.trace_wait();
        let (conn, client) = (self.conn, &mut *self.client);
        match client.sql {
            SqlState::None | SqlState::Closing => return,
            SqlState::Opening | SqlState::Running | SqlState::CleaningUp | SqlState::Cancelled { .. } => {
                client.sql = SqlState::Cancelled { replies: !client.gone && !client.is_cleaning_up() };
                return self.node.outbox.push(Effect::InterruptSql { conn });
            }
            SqlState::Idle | SqlState::AwaitsLock { .. } | SqlState::HoldsReply(_) | SqlState::SendsRows => {}
        }
        client.queued = None;
        client.transaction = Transaction::default();
        client.confirmation.handle_closed();
        client.statements.prepared.clear();
        match (std::mem::replace(&mut client.sql, SqlState::Closing), client.database) {
            (SqlState::HoldsReply(_), Some(db)) => self.node.databases.drop_held(db, conn),
            (SqlState::AwaitsLock { .. }, _) => self.leave_queue(),
            _ => {}
        }
        // A write lock that the client has stays until its connection is closed.
        self.on_database(|state, conn, _| state.queue.handle_closing(conn));
        self.node.outbox.push(Effect::CloseSql { conn });
    }

    pub fn handle_closed(&mut self) {
        self.client.trace.handle_closed(&mut self.counters.activity, self.node.now);
        (self.client.sql, self.client.database) = (SqlState::None, None);
    }

    /// An OPEN that has waited for the end of the last connection goes on, unless a new leader does not serve yet.
    pub fn resume_after_close(&mut self) {
        let is_decided = self.node.replica.is_ready() || !self.node.replica.is_leading();
        match self.client.take_queued(|queued| is_decided && matches!(queued, Queued::Open(_))) {
            Some(Queued::Open(name)) => self.check_open(name),
            _ => self.goes_on = true,
        }
    }

    /// The request no longer waits for the write lock.
    fn leave_queue(&mut self) {
        self.on_database(|state, conn, now| state.queue.handle_withdrawn(conn, now));
    }

    /// Changes the state of the client's database. Its queue of writers is polled afterwards.
    fn on_database(&mut self, change: impl FnOnce(&mut DatabaseState, ConnectionId, Time)) {
        if let Some(state) = self.client.database.and_then(|db| self.node.databases.get_mut(db)) {
            change(state, self.conn, self.node.now);
        }
    }
}
