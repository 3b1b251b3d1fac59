//! Clients: their requests, and when the replies are sent.
//!
//! [`Clients`] handles everything that involves several clients, and the `client` module the steps of one
//! request. Neither sees peers, members or snapshots. They can reach only what `context` exposes, and pass
//! other requests to the core as a [`ClientEvent`].
//!
//! This file handles events of connections and SQL threads, `requests` those of sessions, and `interruptions`
//! the external events that abort requests.

mod activity;
mod client;
pub(in crate::node) mod context;
pub(in crate::node) mod drain;
mod dump;
mod follow;
mod follower_reads;
mod head_start;
mod idle_programs;
mod interruptions;
mod linearizable_reads;
pub mod pages;
pub mod reader_limits;
pub mod report;
mod requests;
mod waits;
mod watchers;

use std::collections::{BTreeMap, VecDeque};

use crate::base::{BrokenInvariant, Time};
use crate::codec::client::Failure;
use crate::codec::client::failure::STALLED;
use crate::consensus::ReadIndexId;
use crate::engine::activity::ActivityMonitor;
use crate::engine::class::StatementClass;
use crate::engine::jobs::Progress;
use crate::engine::{ConnectionId, DatabaseId, Databases, QueueEffect};
use crate::node::config::CoreSettings;
use crate::node::stats::ClientCounters;
use crate::pages::WriterId;
use crate::session::{Reply, Session, SessionEvent};
use client::{ActiveClient, Client};
use context::Context;
use drain::Drain;
use dump::Dumps;
use follow::Streams;
use head_start::HeadStart;
use linearizable_reads::ReadQueue;
use reader_limits::Readers;
use report::ExternalStatus;
use waits::Waits;

/// All clients of the node.
#[derive(Default)]
pub(in crate::node) struct Clients {
    connected: BTreeMap<ConnectionId, Client>,
    reads: ReadQueue,
    dumps: Dumps,
    streams: Streams,
    waits: Waits,
    readers: Readers,
    drain: Drain,
    head_start: HeadStart,
    /// Interrupts that arrived together with their statements, in the order of the times when they take effect.
    early_interrupts: VecDeque<(Time, ConnectionId, u64)>,
    external_status: ExternalStatus,
    counters: ClientCounters,
    events: VecDeque<ClientEvent>,
}

/// An event that the core must route to another part of the node.
#[derive(Debug)]
pub(in crate::node) enum ClientEvent {
    /// A request about the node or its cluster. Call [`Clients::serve`] afterwards.
    Request(ConnectionId, SessionEvent),
    Left(ConnectionId),
    /// A reply was kept back, and the node must not continue.
    Broken(BrokenInvariant),
}

/// Selects the clients whose databases are to be closed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::node) enum Closed {
    /// All clients: this node has lost leadership, has other databases now, or its databases may be damaged.
    All,
    /// All but those with follower reads: another node has lost leadership.
    AllButReaders,
}

impl Clients {
    pub fn new(settings: &CoreSettings) -> Self {
        Self {
            readers: Readers::new(settings.readers),
            counters: ClientCounters {
                activity: ActivityMonitor::new(settings.activity),
                ..ClientCounters::default()
            },
            ..Self::default()
        }
    }

    pub fn poll_event(&mut self) -> Option<ClientEvent> {
        self.events.pop_front()
    }

    pub fn poll_timeout(&self) -> Option<Time> {
        let interrupt = self.early_interrupts.front().map(|&(at, ..)| at);
        Time::earliest([
            self.readers.poll_timeout(),
            self.drain.poll_timeout(),
            self.head_start.poll_timeout(),
            self.counters.activity.slow_log.poll_timeout(),
            self.watchers_due_at(),
            interrupt,
        ])
    }

    pub fn connections(&self) -> Vec<ConnectionId> {
        self.connected.keys().copied().collect()
    }

    /// The number of clients, not counting the connection that the leader keeps for role management.
    pub fn count(&self) -> usize {
        self.connected.values().filter(|client| !client.session().is_some_and(Session::is_node)).count()
    }

    pub fn prepared_count(&self) -> usize {
        self.connected.values().map(Client::prepared_count).sum()
    }

    pub fn counters(&self) -> &ClientCounters {
        &self.counters
    }

    /// The numbers of reads that were confirmed at once, and that waited for a read index.
    pub fn confirmed_reads(&self) -> (u64, u64) {
        self.reads.counts()
    }

    pub fn external_status(&self) -> &ExternalStatus {
        &self.external_status
    }

    pub fn expect_archives(&mut self, stored: &str, now: Time) {
        self.external_status.expect_archives(stored, now);
    }

    /// The session of a client that has not left.
    pub fn session(&self, conn: ConnectionId) -> Option<&Session> {
        self.connected.get(&conn)?.session()
    }

    pub fn database_of(&self, conn: ConnectionId) -> Option<DatabaseId> {
        self.connected.get(&conn)?.database()
    }

    pub fn running_statement(&self, conn: ConnectionId) -> Option<StatementClass> {
        self.connected.get(&conn)?.running_statement()
    }

    pub fn wants_bytes(&self, conn: ConnectionId) -> bool {
        self.is(conn, Client::wants_bytes)
    }

    pub fn holds_reply(&self, conn: ConnectionId) -> bool {
        self.is(conn, Client::holds_reply)
    }

    /// Whether this client runs SQLite itself and is about to commit, without having to wait for an earlier
    /// transaction's commit.
    pub fn commits_soon(&self, conn: ConnectionId) -> bool {
        self.is(conn, Client::commits_soon)
    }

    pub fn handle_connected(&mut self, conn: ConnectionId, public_id: u64) {
        self.connected.insert(conn, Client::new(conn, public_id));
    }

    /// Makes the client's OPEN fail with this reason, because there are too many connections.
    pub fn handle_overflow(&mut self, conn: ConnectionId, reason: String) {
        self.connected.entry(conn).and_modify(|client| client.refuse_open(reason));
    }

    pub fn handle_bytes(&mut self, conn: ConnectionId, bytes: &[u8], node: &mut Context<'_>) {
        self.with(conn, node, |client| client.handle_bytes(bytes));
    }

    /// The first `count` bytes of the client's output were sent. Returns whether its session had an event then.
    pub fn handle_written(&mut self, conn: ConnectionId, count: usize, node: &mut Context<'_>) -> bool {
        self.connected.get_mut(&conn).is_some_and(|client| client.handle_written(count))
            && self.serve(conn, node)
    }

    pub fn handle_gone(&mut self, conn: ConnectionId, node: &mut Context<'_>) {
        self.with(conn, node, |client| client.handle_eof());
    }

    pub fn handle_sql_opened(
        &mut self,
        conn: ConnectionId,
        result: Result<(), Failure>,
        node: &mut Context<'_>,
    ) {
        let unopened = if result.is_err() { self.database_of(conn) } else { None };
        self.with(conn, node, |client| client.handle_opened(result));
        self.forget_if_empty(unopened, node.databases);
    }

    pub fn handle_sql_ran(
        &mut self,
        conn: ConnectionId,
        db: DatabaseId,
        progress: Progress,
        node: &mut Context<'_>,
    ) {
        node.databases.note_ran(db);
        let holder = if matches!(progress, Progress::NeedsLock { .. })
            && let Some(state) = node.databases.get(db)
            && let Some(writer) = state.database.lock_holder()
            && writer.0 != conn.0
        {
            let holder = ConnectionId(writer.0);
            Some((holder, self.is(holder, Client::runs_nothing)))
        } else {
            None
        };
        self.with(conn, node, |client| client.handle_ran(db, progress, holder));
    }

    pub fn handle_sql_closed(&mut self, conn: ConnectionId, db: DatabaseId, node: &mut Context<'_>) {
        if let Some(state) = node.databases.get(db) {
            // In case SQLite could not close the connection: otherwise the write lock would never be free
            // again.
            state.database.release(WriterId(conn.0));
        }
        node.databases.forget(db, conn, node.now);
        node.databases.note_ran(db);
        self.with(conn, node, |client| client.handle_closed());
        // Do this before a queued OPEN resumes, since that must not find a deleted database.
        self.forget_if_empty([db], node.databases);
        self.with(conn, node, |client| client.resume_after_close());
    }

    /// Carries out a decision of the database's queue of writers.
    pub fn handle_queue_effect(&mut self, db: DatabaseId, effect: QueueEffect, node: &mut Context<'_>) {
        match effect {
            QueueEffect::Grant(conn) | QueueEffect::NotReserved(conn) => self.start_granted(conn, db, node),
            QueueEffect::Reserved(conn) => {
                let is_taken = self.with(conn, node, |client| client.take_reservation(db)) == Some(true);
                if let Some(state) = node.databases.get_mut(db) {
                    if is_taken {
                        state.queue.run_reservation(conn, node.now);
                    } else {
                        state.queue.end_reservation(conn);
                    }
                    state.sync_grant();
                    self.start_granted(conn, db, node);
                }
            }
            // The client has lost its reservation to others that waited.
            QueueEffect::Lapsed(conn) => {
                self.counters.reservations_unused += 1;
                if let Some(state) = node.databases.get_mut(db) {
                    state.forecasts.handle_lapsed(conn, node.now);
                }
            }
            QueueEffect::Busy(conn) => self.refuse_writer(conn, db, node),
            QueueEffect::Stalled(conn) => _ = self.with(conn, node, |client| client.fail_waiting(STALLED)),
            QueueEffect::RollBack(conn) => _ = self.with(conn, node, |client| client.roll_back_idle()),
        }
    }

    fn start_granted(&mut self, conn: ConnectionId, db: DatabaseId, node: &mut Context<'_>) {
        if self.with(conn, node, |client| client.start_granted()) != Some(true)
            && let Some(state) = node.databases.get_mut(db)
        {
            state.queue.handle_done(conn, false, node.now);
        }
    }

    /// Sends the replies whose versions are committed now. Returns whether any database had new ones.
    pub fn send_committed(&mut self, node: &mut Context<'_>) -> bool {
        let mut released = false;
        while let Some(conns) = node.databases.poll_released() {
            released = true;
            self.with_each(&conns, node, |client| client.send_held());
        }
        released
    }

    /// Resumes the replies and requests that waited for a read index up to `up_to`.
    pub fn handle_reads_confirmed(&mut self, up_to: ReadIndexId, node: &mut Context<'_>) {
        while let Some((ticket, conn)) = self.reads.poll_confirmed(up_to) {
            if self.with(conn, node, |client| client.handle_read_index(ticket)) == Some(true) {
                self.run_queued(conn, node);
            }
        }
    }

    /// Replies to the client's current request and continues with the next.
    pub fn reply(&mut self, conn: ConnectionId, reply: Reply, node: &mut Context<'_>) {
        self.with(conn, node, |client| client.reply(reply));
    }

    /// Forgets empty databases that no client of this node would close: other leaders have deleted them, or
    /// they were empty in a snapshot, or a leader's snapshot does not contain them.
    pub fn forget_all_empty(&self, databases: &mut Databases) {
        let all: Vec<DatabaseId> = databases.iter().map(|(db, _)| db).collect();
        self.forget_if_empty(all, databases);
    }

    fn forget_if_empty(&self, dbs: impl IntoIterator<Item = DatabaseId>, databases: &mut Databases) {
        for db in dbs {
            // A dump keeps the deleted pages in memory, and its limits are checked through the database.
            if databases.get(db).is_some_and(|state| state.is_new() || state.is_deleted())
                && !self.connected.values().any(|client| client.database() == Some(db))
                && !self.dumps.any_of(db)
            {
                databases.forget_empty(db);
            }
        }
    }

    fn is(&self, conn: ConnectionId, test: impl FnOnce(&Client) -> bool) -> bool {
        self.connected.get(&conn).is_some_and(test)
    }

    /// Runs `step` on one client, or returns `None` if there is no such client. Afterwards its session is
    /// served if the step asks for that, and a client that has left is forgotten once its SQLite connection
    /// is closed.
    fn with<R>(
        &mut self,
        conn: ConnectionId,
        node: &mut Context<'_>,
        step: impl FnOnce(&mut ActiveClient<'_, '_>) -> R,
    ) -> Option<R> {
        let client = self.connected.get_mut(&conn)?;
        let mut active = ActiveClient::new(conn, client, &mut self.reads, &mut self.counters, node);
        let result = step(&mut active);
        let needs_poll = active.needs_poll();
        self.events.extend(active.take_broken().map(ClientEvent::Broken));
        let cancelled = client.take_cancelled();
        if client.is_finished() {
            self.connected.remove(&conn);
        } else if needs_poll {
            self.serve(conn, node);
        }
        if let Some((requester, outcome)) = cancelled
            && self.session(requester).is_some()
        {
            self.reply(requester, Reply::Message(outcome.encode()), node);
        }
        Some(result)
    }

    fn with_each(
        &mut self,
        conns: &[ConnectionId],
        node: &mut Context<'_>,
        step: impl Fn(&mut ActiveClient<'_, '_>),
    ) {
        for conn in conns {
            self.with(*conn, node, &step);
        }
    }
}

#[cfg(test)]
impl Clients {
    pub fn early_interrupt_count(&self) -> usize {
        self.early_interrupts.len()
    }

    pub fn awaits_no_read_index(&self) -> bool {
        self.reads.is_empty()
    }

    pub fn is_draining(&self) -> bool {
        !matches!(self.drain, Drain::None)
    }
}
