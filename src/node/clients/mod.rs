//! Clients: their requests, and when the replies are sent.
//!
//! Each client has at most one current request. A request that needs SQL passes these steps: wait for a
//! leader (`Queued`), wait for the write lock, run, wait for the commit, reply (all in `SqlState`). The
//! commit is that of the version which the request made or read. Rows in several messages return to "run"
//! after each message.

pub(in crate::node) mod drain;
pub(in crate::node) mod dump;
pub(in crate::node) mod follower_reads;
mod full_followers;
mod idle_programs;
pub(in crate::node) mod linearizable_reads;
mod open;
mod output;
mod overflow;
pub mod pages;
pub mod reader_limits;
pub mod report;
pub(in crate::node) mod statements;
mod transactions;

use std::collections::BTreeMap;

use super::core::Core;
use super::effect::Effect;
use crate::base::{Event, Time};
use crate::codec::client::{Failure, RowDetail, failure};
use crate::engine::class::StatementClass;
use crate::engine::databases::DatabaseState;
use crate::engine::jobs::SqlRequest;
use crate::engine::{ConnectionId, DatabaseId, Databases};
use crate::pages::WriterId;
use crate::session::{Access, Reply, Session, SessionEvent, Sql};
use dump::Dump;
use linearizable_reads::Confirmation;
use transactions::Transaction;

#[derive(Default)]
pub(super) struct Client {
    pub(super) session: Session,
    /// A request that waits for this node.
    pub(super) queued: Option<Queued>,
    pub(super) sql: SqlState,
    /// The database of the SQLite connection.
    pub(super) database: Option<DatabaseId>,
    pub(super) prepared: BTreeMap<u32, StatementClass>,
    pub(super) preparing: Option<(u32, StatementClass)>,
    /// The statement of the current request, if it runs one.
    running: Option<StatementClass>,
    /// The client must begin or end a transaction before its statements run again.
    pub(super) lost_transaction: bool,
    transaction: Transaction,
    /// What replies need to be linearizable.
    confirmation: Confirmation,
    /// Known of a client that runs SQLite itself.
    program: pages::Program,
    /// The rest of a dump that the client requested.
    pub(super) dump: Option<Box<Dump>>,
    /// The client reads an old version that takes too much memory, and is being stopped.
    pub(super) stopping: bool,
    /// The first version of the current request that changes a page.
    pub(super) changed_from: Option<u64>,
    pub(super) gone: bool,
    /// When the client last sent bytes.
    pub(super) last_received: Time,
    /// The client's OPEN requested follower reads.
    pub(super) follower_reads: bool,
    /// What the client's OPEN requested for its rows.
    pub(super) detail: RowDetail,
}

/// The client's SQLite connection, and the state of its current request.
#[derive(Debug, Default)]
pub(super) enum SqlState {
    /// There is no connection.
    #[default]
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
    /// The connection is being closed. It has no request.
    Closing,
}

/// A request that waits until this node serves clients as the leader.
#[derive(Debug)]
pub(super) enum Queued {
    /// Open this database. It also waits until the client's earlier connection is closed.
    Open(Vec<u8>),
    Sql(Sql),
    /// Change the cluster. It also waits for the end of another change.
    Node(SessionEvent),
}

/// Clients whose databases are closed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Closed {
    /// All clients: this node has lost leadership, has other databases now, or its databases may be damaged.
    All,
    /// All but those with follower reads: another node has lost leadership.
    AllButReaders,
}

/// The failure for a request that a lost leadership stopped. It is "not leader" only where no part of the
/// request is in the log: then the client can safely send it to the next leader. `changed_from` is the
/// request's first version that changes a page.
pub(super) fn lost_request(
    databases: &Databases,
    database: Option<DatabaseId>,
    changed_from: Option<u64>,
) -> Failure {
    let state = database.and_then(|db| databases.get(db));
    let logged = |seq| state.is_none_or(|state| state.database.may_be_logged(seq));
    if changed_from.is_some_and(logged) { failure::LEADERSHIP_LOST } else { failure::NOT_LEADER }
}

impl Client {
    /// Whether the client may only read. It never waits for the write lock, nor is that reserved for it.
    fn is_read_only(&self) -> bool {
        self.session.access() == Access::ReadOnly
    }
}

impl SqlState {
    /// Whether a request without a reply runs. The client's next request waits for its end.
    fn is_cleaning_up(&self) -> bool {
        matches!(self, Self::CleaningUp | Self::Cancelled { replies: false })
    }

    /// Whether the connection is open, and no request runs on it.
    fn runs_nothing(&self) -> bool {
        matches!(self, Self::Idle | Self::AwaitsLock { .. } | Self::HoldsReply(_) | Self::SendsRows)
    }
}

impl Core {
    /// A client has connected.
    pub fn handle_connected(&mut self, conn: ConnectionId) {
        self.clients.insert(conn, Client::default());
    }

    /// Whether the client's session takes more bytes now.
    #[must_use]
    pub fn wants_bytes(&self, conn: ConnectionId) -> bool {
        // Nobody polls the session while the connection is cleaned up.
        let has_room = |client: &Client| !client.sql.is_cleaning_up() || client.session.has_room();
        let wants = |client: &Client| !client.gone && client.session.wants_read() && has_room(client);
        (self.inbound.contains_key(&conn) && !self.is_intake_paused(conn) && !self.pauses_peers())
            || self.clients.get(&conn).is_some_and(wants)
    }

    /// A client sent bytes.
    pub fn handle_bytes(&mut self, conn: ConnectionId, bytes: &[u8], now: Time) {
        if self.inbound.contains_key(&conn) {
            self.handle_peer_bytes(conn, bytes, now);
        } else if let Some(client) = self.clients.get_mut(&conn) {
            client.session.handle_bytes(bytes);
            client.last_received = now;
            self.serve(conn, now);
        }
        self.run_until_idle(now);
    }

    /// The client's connection is closed: its open transaction is rolled back.
    pub fn handle_gone(&mut self, conn: ConnectionId, now: Time) {
        self.recorder.note(now, Event::Gone, [conn.0, 0]);
        self.forget_inbound(conn, now);
        self.cancel_intake_on(conn);
        if let Some(client) = self.clients.get_mut(&conn) {
            client.session.handle_eof();
        }
        self.serve(conn, now);
        self.run_until_idle(now);
    }

    /// The client has left, or its connection belongs to a peer now.
    pub(super) fn remove_client(&mut self, conn: ConnectionId, now: Time) {
        self.forget_changes(conn);
        let Some(client) = self.clients.get_mut(&conn) else { return };
        client.gone = true;
        if let Some(dump) = client.dump.take() {
            self.end_dump(*dump);
        }
        let Some(client) = self.clients.get_mut(&conn) else { return };
        if matches!(client.sql, SqlState::None) {
            self.clients.remove(&conn);
        } else {
            self.close_sql(conn, now);
        }
    }

    /// Rolls back and closes the client's SQLite connection, if it has one. What runs there is interrupted,
    /// and the connection closed after it.
    pub(super) fn close_sql(&mut self, conn: ConnectionId, now: Time) {
        let Some(client) = self.clients.get_mut(&conn) else { return };
        match client.sql {
            SqlState::None | SqlState::Closing => return,
            SqlState::Opening | SqlState::Running | SqlState::CleaningUp | SqlState::Cancelled { .. } => {
                let replies = !client.gone && !client.sql.is_cleaning_up();
                client.sql = SqlState::Cancelled { replies };
                return self.effects.push_back(Effect::InterruptSql { conn });
            }
            SqlState::Idle | SqlState::AwaitsLock { .. } | SqlState::HoldsReply(_) | SqlState::SendsRows => {}
        }
        let state = std::mem::replace(&mut client.sql, SqlState::Closing);
        client.queued = None;
        client.lost_transaction = false;
        client.transaction = Transaction::default();
        client.confirmation.handle_closed();
        client.stopping = false;
        client.prepared.clear();
        let Some(db) = client.database else { return };
        if matches!(state, SqlState::HoldsReply(_)) {
            self.databases.drop_held(db, conn);
        }
        if let Some(database) = self.databases.get_mut(db) {
            // The client leaves the queue; a write lock that it has stays until its connection is closed.
            if matches!(state, SqlState::AwaitsLock { .. }) {
                database.queue.handle_withdrawn(conn, now);
            }
            database.queue.handle_closing(conn);
        }
        self.effects.push_back(Effect::CloseSql { conn });
    }

    /// The client's SQLite connection is open, or could not be opened: code and text.
    pub fn handle_sql_opened(&mut self, conn: ConnectionId, result: Result<(), (i32, Vec<u8>)>, now: Time) {
        let Some(client) = self.clients.get_mut(&conn) else { return };
        let state = std::mem::replace(&mut client.sql, SqlState::Idle);
        match (result, state) {
            (Ok(()), SqlState::Cancelled { replies }) => {
                self.close_sql(conn, now);
                if replies {
                    self.fail(conn, &failure::NOT_LEADER, now);
                }
            }
            (Ok(()), _) => self.reply(conn, Reply::Opened, now),
            (Err((code, text)), _) => {
                client.sql = SqlState::None;
                let gone = client.gone;
                if let Some(db) = client.database.take() {
                    self.forget_if_empty(db);
                }
                if gone {
                    self.clients.remove(&conn);
                } else {
                    let code = u64::from(code.unsigned_abs());
                    self.fail(conn, &Failure::new(code, text), now);
                }
            }
        }
        self.run_until_idle(now);
    }

    /// The client's SQLite connection is closed; its locks are free.
    pub fn handle_sql_closed(&mut self, conn: ConnectionId, now: Time) {
        let Some(client) = self.clients.get_mut(&conn) else { return };
        client.sql = SqlState::None;
        if let Some(db) = client.database.take() {
            self.check_pages_whole(db, now);
            if let Some(state) = self.databases.get(db) {
                // In case SQLite could not close it: else the write lock would never be free again.
                state.database.release(WriterId(conn.0));
            }
            self.databases.forget(db, conn, now);
            self.databases.note_ran(db);
            self.forget_if_empty(db);
        }
        let decided = self.is_ready() || !self.is_leading();
        let Some(client) = self.clients.get_mut(&conn) else { return };
        match client.queued.take() {
            _ if client.gone => drop(self.clients.remove(&conn)),
            Some(Queued::Open(name)) if decided => self.check_open(conn, name, now),
            other => {
                client.queued = other;
                self.serve(conn, now);
            }
        }
        self.run_until_idle(now);
    }

    pub(super) fn forget_if_empty(&mut self, db: DatabaseId) {
        let is_empty = |state: &DatabaseState| state.is_new() || state.is_deleted();
        // A dump keeps the deleted pages in memory, and its limits are checked through the database.
        let has_dump = |client: &Client| client.dump.as_ref().is_some_and(|dump| dump.is_of(db));
        if self.databases.get(db).is_some_and(is_empty)
            && !self.clients.values().any(|other| other.database == Some(db) || has_dump(other))
        {
            self.databases.forget_empty(db);
        }
    }

    /// Replies to the current request and goes on with the next.
    pub(super) fn reply(&mut self, conn: ConnectionId, reply: Reply, now: Time) {
        self.end_request(conn, reply);
        self.serve(conn, now);
    }

    fn end_request(&mut self, conn: ConnectionId, mut reply: Reply) {
        if let Reply::Failure(failure) = &mut reply {
            self.explain_refusal(failure);
        }
        let Some(client) = self.clients.get_mut(&conn) else { return };
        client.queued = None;
        client.confirmation.handle_replied();
        client.changed_from = None;
        // The session counts a statement as prepared with this reply, too.
        if let (Some((stmt, prepared)), Reply::Prepared { .. }) = (client.preparing.take(), &reply) {
            client.prepared.insert(stmt, prepared);
        }
        if let Reply::Failure(failure) = &reply {
            self.counters.handle_failure(failure);
        }
        client.session.handle_reply(reply);
        self.effects.push_back(Effect::Flush { conn });
    }

    /// Sends a failure for the current request.
    pub(super) fn fail(&mut self, conn: ConnectionId, failure: &Failure, now: Time) {
        self.reply(conn, Reply::Failure(failure.clone()), now);
    }

    /// Processes the requests that the client's session has parsed.
    pub(super) fn serve(&mut self, conn: ConnectionId, now: Time) {
        self.serve_events(conn, now);
    }

    /// As [`Self::serve`]; returns whether there was any event.
    fn serve_events(&mut self, conn: ConnectionId, now: Time) -> bool {
        let mut served = false;
        loop {
            let leading = self.is_leading();
            let is_served = |client: &&mut Client| !client.gone && !client.sql.is_cleaning_up();
            let Some(client) = self.clients.get_mut(&conn).filter(is_served) else { return served };
            let Some(event) = client.session.poll_event(leading) else {
                // The session may have replied by itself.
                if !client.session.output().is_empty() {
                    self.effects.push_back(Effect::Flush { conn });
                }
                return served;
            };
            served = true;
            self.handle_session_event(conn, event, now);
        }
    }

    fn handle_session_event(&mut self, conn: ConnectionId, event: SessionEvent, now: Time) {
        match event {
            SessionEvent::Sql(sql) if self.is_ready() && self.drain.holds(&sql) => {
                self.queue_request(conn, Queued::Sql(sql));
            }
            SessionEvent::Sql(sql) if self.is_ready() || matches!(sql, Sql::Finalize { .. }) => {
                self.run_sql(conn, sql, now);
            }
            SessionEvent::Sql(sql) if !self.is_leading() => self.run_follower_read(conn, sql, now),
            SessionEvent::Sql(sql) => self.queue_request(conn, Queued::Sql(sql)),
            SessionEvent::Open { name, follower_reads, detail } => {
                if let Some(client) = self.clients.get_mut(&conn) {
                    (client.follower_reads, client.detail) = (follower_reads, detail);
                }
                self.check_open(conn, name, now);
            }
            SessionEvent::Expiry(expiry) => {
                self.expiry = expiry;
                self.reply(conn, Reply::Empty, now);
            }
            SessionEvent::Interrupt => self.interrupt(conn, now),
            SessionEvent::MoreRows if self.resume_dump(conn, now) => {}
            SessionEvent::MoreRows => self.resume(conn),
            SessionEvent::RowsAbandoned => self.clean_up(conn, SqlRequest::Abandon),
            SessionEvent::PagesReleased => self.release_version(conn),
            SessionEvent::PeerUpgrade { id, address, identity, has_offer, rest } => {
                // The connection stays open, but belongs to a peer now.
                self.remove_client(conn, now);
                if let Err(text) = self.become_peer(conn, (id, address), identity, has_offer, &rest, now) {
                    self.log_refused_server(&text, now);
                    self.effects.push_back(Effect::Close { conn });
                }
            }
            SessionEvent::Close(reason) => {
                log::debug!("client {}: connection closed: {reason}", conn.0);
                self.effects.push_back(Effect::Close { conn });
                self.remove_client(conn, now);
            }
            other => self.handle_node_request(conn, other, now),
        }
    }

    pub(super) fn queue_request(&mut self, conn: ConnectionId, request: Queued) {
        if let Some(client) = self.clients.get_mut(&conn) {
            client.queued = Some(request);
        }
    }

    /// The node serves clients now: waiting requests go on.
    pub(super) fn run_queued_requests(&mut self, now: Time) {
        self.all_clients().into_iter().for_each(|conn| self.run_queued_request(conn, now));
    }

    fn run_queued_request(&mut self, conn: ConnectionId, now: Time) {
        match self.clients.get_mut(&conn).and_then(|client| client.queued.take()) {
            Some(Queued::Open(name)) => self.open(conn, name, now),
            Some(Queued::Sql(sql)) => self.run_sql(conn, sql, now),
            Some(Queued::Node(event)) => self.handle_node_request(conn, event, now),
            None => {}
        }
    }

    /// The node will not serve clients soon: waiting requests fail.
    pub(super) fn fail_queued_requests(&mut self, failure: &Failure, now: Time) {
        for conn in self.all_clients() {
            if !self.is_ready() && self.clients.get(&conn).is_some_and(|client| client.queued.is_some()) {
                self.fail(conn, failure, now);
            }
        }
    }

    /// Fails all requests that cannot be confirmed any more, and closes databases. `held` are the clients
    /// whose replies waited for a discarded version.
    pub(super) fn fail_clients(&mut self, held: &[ConnectionId], closed: Closed, now: Time) {
        for conn in self.all_clients() {
            let Some(client) = self.clients.get_mut(&conn) else { continue };
            if client.follower_reads && closed == Closed::AllButReaders {
                continue;
            }
            client.session.handle_database_closed();
            let is_held = matches!(client.sql, SqlState::HoldsReply(_));
            debug_assert!(is_held || !held.contains(&conn), "only a held reply waits for a version");
            let failure = match client.sql {
                _ if client.queued.is_some() => Some(failure::NOT_LEADER),
                SqlState::AwaitsLock { request: Some(_), .. } => Some(failure::NOT_LEADER),
                // Earlier statements of the same text may have written already.
                SqlState::AwaitsLock { request: None, .. }
                | SqlState::HoldsReply(_)
                | SqlState::SendsRows => {
                    Some(lost_request(&self.databases, client.database, client.changed_from))
                }
                // There is no request, or its failure comes when it has ended.
                SqlState::None
                | SqlState::Opening
                | SqlState::Idle
                | SqlState::Running
                | SqlState::CleaningUp
                | SqlState::Cancelled { .. }
                | SqlState::Closing => None,
            };
            self.close_sql(conn, now);
            if let Some(failure) = failure {
                self.fail(conn, &failure, now);
            }
        }
    }

    fn all_clients(&self) -> Vec<ConnectionId> {
        self.clients.keys().copied().collect()
    }
}
