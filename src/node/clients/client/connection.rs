//! Opens and closes a client's SQLite connection, and sends its replies.

use std::sync::Arc;

use super::replacement::is_for_replacement;
use super::{ActiveClient, Client, OpenOptions, Program, Queued, SqlState, Transaction};
use crate::base::{BrokenInvariant, Time};
use crate::codec::client::{Failure, RowDetail, failure};
use crate::engine::databases::DatabaseState;
use crate::engine::{ConnectionId, DatabaseId};
use crate::node::clients::context::Context;
use crate::node::clients::follower_reads::{check_follower_reads, not_leader};
use crate::node::clients::linearizable_reads::ReadQueue;
use crate::node::effect::Effect;
use crate::node::stats::ClientCounters;
use crate::session::{Reply, SessionEvent, Sql};

impl<'a, 'n> ActiveClient<'a, 'n> {
    pub fn new(
        conn: ConnectionId,
        client: &'a mut Client,
        reads: &'a mut ReadQueue,
        counters: &'a mut ClientCounters,
        node: &'a mut Context<'n>,
    ) -> Self {
        Self { conn, client, reads, counters, node, needs_poll: false, broken: None }
    }

    /// Whether the session may have a new event after this step.
    pub fn needs_poll(&self) -> bool {
        self.needs_poll
    }

    /// The invariant that this step has found broken, if any.
    pub fn take_broken(&mut self) -> Option<BrokenInvariant> {
        self.broken.take()
    }

    pub fn handle_bytes(&mut self, bytes: &[u8]) {
        self.client.session.handle_bytes(bytes);
        self.client.silent_since = Some(self.node.now);
        self.needs_poll = true;
    }

    pub fn handle_eof(&mut self) {
        self.client.session.handle_eof();
        self.needs_poll = true;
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

    /// Replies to the current request and continues with the next.
    pub fn reply(&mut self, reply: Reply) {
        self.end_request(reply);
        self.needs_poll = true;
    }

    pub(super) fn fail(&mut self, failure: Failure) {
        self.reply(Reply::Failure(failure));
    }

    pub(super) fn end_request(&mut self, reply: Reply) {
        self.client.queued = None;
        self.client.confirmation.handle_replied();
        self.trace_wait();
        self.client.trace.handle_end(reply.failure_code(), &mut self.counters.activity, self.node.now);
        let statements = &mut self.client.statements;
        statements.changed_from = None;
        // The session counts a statement as prepared with this reply, too.
        if let Some((stmt, prepared)) = statements.preparing.take()
            && matches!(reply, Reply::Prepared { .. })
        {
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

    /// Replies to a LEADER request, and remembers whether this node has named itself.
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
        // The client may be switching from another database.
        self.close_sql();
        self.client.program = Program::default();
        self.client.options = OpenOptions { follower_reads, detail, only_replaces: false };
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
        let refusal = self.node.check_intact(|it| it == name).err();
        self.client.options.only_replaces = refusal.is_some();
        let may_replace = || self.node.stays_leader() && !self.client.is_read_only();
        if let Some(failure) = refusal
            && !may_replace()
        {
            return self.fail(failure);
        }
        if !matches!(self.client.sql, SqlState::None) {
            // The client's previous SQLite connection is still being closed.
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
        self.client.database = Some(db);
        self.client.sql = SqlState::Opening;
        let detail = self.client.options.detail;
        let access = self.client.session.access();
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

    /// Restricts a connection that was opened during a quarantine to replacing or deleting the database. Once
    /// the quarantine has ended, the client must open the database again, as after a change of leader.
    pub(super) fn check_quarantine(&mut self, db: DatabaseId, request: &Sql) -> Result<(), Failure> {
        if !self.client.only_replaces() || is_for_replacement(request) {
            return Ok(());
        }
        self.node.check_intact(|name| name == self.node.name_of(db))?;
        self.lose_database();
        Err(failure::NOT_LEADER)
    }

    /// The client has left: its transaction is rolled back.
    pub fn leave(&mut self) {
        self.client.gone = true;
        self.close_sql();
    }

    /// Rolls back and closes the SQLite connection, if there is one. A request that runs there is interrupted first.
    pub(super) fn close_sql(&mut self) {
        self.trace_wait();
        let conn = self.conn;
        let client = &mut *self.client;
        match client.sql {
            SqlState::None | SqlState::Closing => return,
            SqlState::Opening | SqlState::Running | SqlState::CleaningUp | SqlState::Cancelled { .. } => {
                client.sql = SqlState::Cancelled { replies: !client.gone && !client.is_cleaning_up() };
                return self.node.outbox.push(Effect::InterruptSql { conn });
            }
            SqlState::Idle
            | SqlState::AwaitsLock { .. }
            | SqlState::HoldsReply { .. }
            | SqlState::SendsRows => {}
        }
        client.queued = None;
        client.transaction = Transaction::default();
        client.confirmation.handle_closed();
        client.statements.prepared.clear();
        match (std::mem::replace(&mut client.sql, SqlState::Closing), client.database) {
            (SqlState::HoldsReply { .. }, Some(db)) => self.node.databases.drop_held(db, conn),
            (SqlState::AwaitsLock { .. }, _) => self.leave_queue(),
            _ => {}
        }
        // A write lock that the client has stays until its connection is closed.
        self.on_database(|state, conn, _| state.queue.handle_closing(conn));
        self.node.outbox.push(Effect::CloseSql { conn });
    }

    pub fn handle_closed(&mut self) {
        self.client.trace.handle_closed(&mut self.counters.activity, self.node.now);
        self.client.sql = SqlState::None;
        self.client.database = None;
    }

    /// Resumes an OPEN that was waiting for the previous SQLite connection to close, unless this node is a
    /// new leader that does not serve yet.
    pub fn resume_after_close(&mut self) {
        let is_decided = self.node.replica.is_ready() || !self.node.replica.is_leading();
        match self.client.take_queued(|queued| is_decided && matches!(queued, Queued::Open(_))) {
            Some(Queued::Open(name)) => self.check_open(name),
            _ => self.needs_poll = true,
        }
    }

    /// The request no longer waits for the write lock.
    pub(super) fn leave_queue(&mut self) {
        self.on_database(|state, conn, now| state.queue.handle_withdrawn(conn, now));
    }

    /// Changes the state of the client's database. Its queue of writers is polled afterwards.
    pub(super) fn on_database(&mut self, change: impl FnOnce(&mut DatabaseState, ConnectionId, Time)) {
        if let Some(state) = self.client.database.and_then(|db| self.node.databases.get_mut(db)) {
            change(state, self.conn, self.node.now);
        }
    }
}
