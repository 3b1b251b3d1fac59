//! Routes the events of connections to the clients, and clients' requests about the cluster to their owners.

use super::Core;
use crate::base::{Entry, Event, Index, LogReadError, PageNo, Term, Time, VersionSeq};
use crate::codec::client::{Failure, HEARTBEAT_TIMEOUT_MS, Response, failure};
use crate::engine::class::StatementClass;
use crate::engine::jobs::Progress;
use crate::engine::{ConnectionId, DatabaseId, QueueEffect};
use crate::node::clients::context::{Context, ReadAccess};
use crate::node::clients::{ClientEvent, Clients};
use crate::node::cluster::frozen_members;
use crate::node::cluster::peers::Opening;
use crate::node::effect::{Effect, LogRead};
use crate::node::stats::LockAges;
use crate::node::status::NodeStatus;
use crate::pages::{Page, PageError};
use crate::roles::NodeMetadata;
use crate::session::{Reply, SessionEvent};

impl Core {
    pub fn lock_ages(&self, now: Time) -> LockAges {
        self.clients.lock_ages(&self.databases, now)
    }

    /// While `gathers` is set, reads are batched to share one read index. They proceed with the first
    /// `handle_*` call after it is cleared.
    pub fn gather_reads(&mut self, gathers: bool) {
        self.consensus.gather_reads(gathers);
    }

    /// Readers in this process may pin versions at any time: the check of old readers has to stay scheduled.
    pub fn expect_local_readers(&mut self, now: Time) {
        self.clients.expect_readers(now);
    }

    /// See [`crate::consensus::Consensus::set_readers_until`].
    pub fn want_read_lease(&mut self, until: Time, now: Time) {
        self.consensus.set_readers_until(until, now);
        self.run_until_idle(now);
    }

    /// The leader at this address has told a client in this process that it has applied this entry. Returns whether to
    /// repeat the call later, since the entry has not arrived yet.
    pub fn handle_commit_hint(&mut self, leader: &str, (index, term): (Index, Term), now: Time) -> bool {
        if index <= self.consensus.commit_index() || !self.consensus.follows(leader, term, now) {
            return false;
        }
        self.handle_known_commit((index, term), now) < index
    }

    /// This entry of the node's own history is committed. Returns the commit index.
    pub fn handle_known_commit(&mut self, (index, term): (Index, Term), now: Time) -> Index {
        self.consensus.handle_known_commit(index, term);
        self.run_until_idle(now);
        self.consensus.commit_index()
    }

    /// A client has connected.
    pub fn handle_connected(&mut self, conn: ConnectionId) {
        self.clients.handle_connected(conn, self.config.public_id(conn));
    }

    /// The connection, which has just been made, is beyond the limit for clients: its OPEN fails for this reason. It
    /// may still be another node's, or ask about the cluster.
    pub fn handle_overflow(&mut self, conn: ConnectionId, reason: String) {
        self.clients.handle_overflow(conn, reason);
    }

    /// Whether the connection of a client or peer may be read now.
    pub fn wants_bytes(&self, conn: ConnectionId) -> bool {
        (self.is_peer(conn) && !self.intake.pauses(conn) && !self.pauses_peers())
            || self.clients.wants_bytes(conn)
    }

    /// A client or peer sent bytes.
    pub fn handle_bytes(&mut self, conn: ConnectionId, bytes: &[u8], now: Time) {
        if self.is_peer(conn) {
            self.handle_peer_bytes(conn, bytes, now);
        } else {
            self.with_clients(now, |clients, node| clients.handle_bytes(conn, bytes, node));
        }
        self.run_until_idle(now);
    }

    /// The next contiguous bytes to send to the client; empty when there are none.
    pub fn output(&self, conn: ConnectionId) -> &[u8] {
        self.clients.session(conn).map_or(&[], |session| session.output())
    }

    /// Whether more bytes follow those of [`Self::output`].
    pub fn has_more_output(&self, conn: ConnectionId) -> bool {
        self.clients.session(conn).is_some_and(|session| session.output_parts().nth(1).is_some())
    }

    /// All bytes to send to the client, in pieces.
    pub fn output_parts(&self, conn: ConnectionId) -> impl Iterator<Item = &[u8]> {
        self.clients.session(conn).into_iter().flat_map(|session| session.output_parts())
    }

    /// The first `count` bytes of the client's output were sent.
    pub fn handle_written(&mut self, conn: ConnectionId, count: usize, now: Time) {
        if self.with_clients(now, |clients, node| clients.handle_written(conn, count, node)) {
            self.run_until_idle(now);
        }
    }

    /// The connection is closed. A client's open transaction is rolled back; a leader that had the connection may be
    /// dead.
    pub fn handle_gone(&mut self, conn: ConnectionId, now: Time) {
        self.outbox.note(now, Event::Gone, [conn.0, 0]);
        if let Some(id) = self.peers.handle_gone(conn) {
            self.consensus.handle_peer_closed(id, now);
        }
        self.intake.handle_gone(conn, &mut self.consensus, &mut self.outbox);
        self.with_clients(now, |clients, node| clients.handle_gone(conn, node));
        self.run_until_idle(now);
    }

    /// The client's SQLite connection is open, or could not be opened: code and text.
    pub fn handle_sql_opened(&mut self, conn: ConnectionId, result: Result<(), (i32, Vec<u8>)>, now: Time) {
        let result = result.map_err(|(code, text)| Failure::new(u64::from(code.unsigned_abs()), text));
        self.with_clients(now, |clients, node| clients.handle_sql_opened(conn, result, node));
        self.run_until_idle(now);
    }

    /// The class of the statement that the client's request runs, if it runs one.
    pub fn running_statement(&self, conn: ConnectionId) -> Option<StatementClass> {
        self.clients.running_statement(conn)
    }

    /// A request on the client's connection ended or paused.
    pub fn handle_sql_ran(&mut self, conn: ConnectionId, progress: Progress, now: Time) {
        let Some(db) = self.clients.database_of(conn) else { return };
        self.check_pages_whole(db, now);
        self.with_clients(now, |clients, node| clients.handle_sql_ran(conn, db, progress, node));
        self.run_until_idle(now);
    }

    /// The client's SQLite connection is closed; its locks are free.
    pub fn handle_sql_closed(&mut self, conn: ConnectionId, now: Time) {
        let Some(db) = self.clients.database_of(conn) else { return };
        self.check_pages_whole(db, now);
        self.with_clients(now, |clients, node| clients.handle_sql_closed(conn, db, node));
        self.run_until_idle(now);
    }

    /// Pages that a dump had requested of a database's version, or the reason why one cannot be read.
    pub fn handle_pages_read(
        &mut self,
        conn: ConnectionId,
        version: (DatabaseId, VersionSeq),
        result: Result<Vec<(PageNo, Page)>, PageError>,
        now: Time,
    ) {
        self.with_clients(now, |clients, node| clients.handle_pages_read(conn, version, result, node));
        self.run_until_idle(now);
    }

    /// Entries that a stream had requested, or the reason why they cannot be read.
    pub fn handle_log_read(
        &mut self,
        conn: ConnectionId,
        read: &LogRead,
        result: Result<Vec<Entry>, LogReadError>,
        now: Time,
    ) {
        self.with_clients(now, |clients, node| clients.handle_log_read(conn, read, result, node));
    }

    /// Whether to call [`Self::handle_replies_sent`].
    pub fn has_work_after_replies(&self, now: Time) -> bool {
        self.clients.has_work_after_replies(self.replica.applied_index(), now)
    }

    /// Serves `PRAGMA dqlite_wait` and FOLLOW clients, once all effects have been carried out. `wall_us` is
    /// the time since 1970, read just now; it becomes the time of the entries that were applied since the
    /// last call.
    pub fn handle_replies_sent(&mut self, wall_us: u64, now: Time) {
        if self.with_clients(now, |clients, node| clients.serve_watchers(wall_us, node)) {
            self.run_until_idle(now);
        }
    }

    /// Runs `act` on the clients, then routes the events that they have raised for other parts of the node.
    pub(super) fn with_clients<R>(
        &mut self,
        now: Time,
        act: impl FnOnce(&mut Clients, &mut Context<'_>) -> R,
    ) -> R {
        let mut node = Context {
            databases: &mut self.databases,
            outbox: &mut self.outbox,
            consensus: ReadAccess::new(&mut self.consensus),
            config: &self.config,
            replica: &self.replica,
            identity: self.peers.cluster_identity(),
            is_installing: self.intake.is_installing(),
            now,
        };
        let result = act(&mut self.clients, &mut node);
        while let Some(event) = self.clients.poll_event() {
            self.route_client_event(event, now);
        }
        result
    }

    fn route_client_event(&mut self, event: ClientEvent, now: Time) {
        match event {
            ClientEvent::Left(conn) => self.membership.handle_client_left(conn),
            ClientEvent::Broken(broken) => self.consensus.fail(&broken.to_string()),
            ClientEvent::Request(conn, request) => {
                self.handle_node_request(conn, request, now);
                self.with_clients(now, |clients, node| clients.serve(conn, node));
            }
        }
    }

    /// Routes a request that the clients cannot answer by themselves.
    fn handle_node_request(&mut self, conn: ConnectionId, request: SessionEvent, now: Time) {
        match request {
            SessionEvent::MemberRuns { id } => {
                self.membership.roles_mut().handle_heard(id);
                let welcome = Response::Welcome { heartbeat_timeout_ms: HEARTBEAT_TIMEOUT_MS };
                self.reply(conn, Reply::Message(welcome.encode()), now);
            }
            SessionEvent::Describe { .. } if self.membership.is_stopping(now) => {
                self.reply(conn, Reply::Failure(failure::STOPPING), now);
            }
            // Fail the request, since role managers assume that a member that answers is healthy.
            SessionEvent::Describe { .. } if self.unavailable().is_some() => {
                self.reply(conn, Reply::Failure(Failure::new(1, "this node is unavailable")), now);
            }
            SessionEvent::Describe { .. } if self.consensus.hangs_alone() => {
                self.reply(conn, Reply::Failure(Failure::new(1, "the disk of this node hangs")), now);
            }
            SessionEvent::Describe { receiver: Some(id) } if id != self.config.id() => {
                self.reply(conn, Reply::Failure(Failure::new(1, "another node has this address")), now);
            }
            SessionEvent::Describe { .. } => {
                let NodeMetadata { failure_domain, weight } = self.membership.metadata();
                self.reply(conn, Reply::Metadata { failure_domain, weight }, now);
            }
            SessionEvent::Weight { weight } => {
                self.membership.metadata_mut().reweigh(weight);
                self.reply(conn, Reply::Empty, now);
            }
            SessionEvent::PeerUpgrade { id, address, identity, receiver, has_offer, takes_parts, rest } => {
                let spared = self.intake.conn();
                let is_accepted = self.with_peers(now, |peers, node, outbox| {
                    let opening = Opening { id, address, identity, receiver, has_offer, takes_parts };
                    peers.handle_opened(conn, opening, spared, node, outbox)
                });
                if is_accepted {
                    self.outbox.note(now, Event::PeerConnected, [id.0, 0]);
                    self.consensus.handle_peer_connected(id);
                    self.consensus.handle_takes_parts(id, takes_parts);
                    self.limit_transactions();
                    self.outbox.push(Effect::PeerConnected { id });
                    self.handle_peer_bytes(conn, &rest, now);
                }
            }
            change => self.handle_change_request(conn, change, now),
        }
    }

    pub(super) fn reply(&mut self, conn: ConnectionId, reply: Reply, now: Time) {
        self.with_clients(now, |clients, node| clients.reply(conn, reply, node));
    }

    /// Routes the decisions of the writers' queues.
    pub(super) fn run_queues(&mut self, now: Time) {
        while let Some((db, effect)) = self.databases.poll_effect() {
            self.with_clients(now, |clients, node| clients.handle_queue_effect(db, effect, node));
            // Writers may wait long behind a large transaction, which a handover would lose.
            if matches!(effect, QueueEffect::Stalled(_)) && !self.replica.has_large_transaction() {
                self.backpressure.hand_over("writers have waited too long", &mut self.consensus, now);
            }
        }
    }

    /// Rolls back idle transactions that keep others waiting, if their clients fell silent with a member.
    pub(super) fn release_frozen_locks(&mut self, now: Time) {
        for (db, conn) in frozen_members::suspects(&self.databases, &self.config, now) {
            let Self { config, consensus, replica, .. } = &*self;
            let node = NodeStatus { config, consensus, replica, now };
            if let Some(since) = frozen_members::frozen_since(&self.peers, node) {
                self.with_clients(now, |clients, node| clients.roll_back_if_silent(conn, db, since, node));
            }
        }
    }

    /// Called after a thread has used the database. If a thread panicked while changing pages, the pages and
    /// all replies based on them may be corrupt, so the node becomes unavailable. SQLite may have turned the
    /// panic into an ordinary error.
    fn check_pages_whole(&mut self, db: DatabaseId, now: Time) {
        if self.databases.get(db).is_some_and(|state| state.database.is_broken()) {
            self.consensus.fail("a thread panicked while it changed a database's pages");
            self.run_until_idle(now);
        }
    }
}
