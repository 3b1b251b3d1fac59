//! Requests of clients: where each goes, and whether it runs now or waits.

use super::client::{Client, Queued};
use super::context::Context;
use super::drain::{DrainStep, PlannedTransfer};
use super::dump::DumpStep;
use super::head_start::HeadStart;
use super::{ClientEvent, Clients, follower_reads};
use crate::base::{NodeId, PageNo, Role, Time, VersionSeq, limits};
use crate::codec::client::{Failure, failure};
use crate::consensus::LeaderLoss;
use crate::engine::jobs::SqlRequest;
use crate::engine::{ConnectionId, DatabaseId};
use crate::node::effect::Effect;
use crate::pages::{Page, PageError};
use crate::session::{MemberInfo, Reply, SessionEvent, Sql};

impl Clients {
    /// Processes the events of the client's session, until one has to be routed by the core. Returns whether
    /// there was any.
    pub fn serve(&mut self, conn: ConnectionId, node: &mut Context<'_>) -> bool {
        let mut served = false;
        while let Some(event) = self.with(conn, node, |client| client.poll_event()).flatten() {
            served = true;
            if let Some(request) = self.handle_session_event(conn, event, node) {
                self.events.push_back(ClientEvent::Request(conn, request));
                break;
            }
        }
        served
    }

    /// Handles one event, or returns it if the core has to route it to another part of the node.
    fn handle_session_event(
        &mut self,
        conn: ConnectionId,
        event: SessionEvent,
        node: &mut Context<'_>,
    ) -> Option<SessionEvent> {
        match event {
            SessionEvent::Sql(sql) => self.handle_sql(conn, sql, node),
            SessionEvent::Open { name, follower_reads, detail } => {
                self.with(conn, node, |client| client.handle_open(name, follower_reads, detail));
            }
            SessionEvent::Leader { legacy } => {
                let reply = leader_reply(legacy, node);
                self.with(conn, node, |client| client.name_leader(reply));
            }
            SessionEvent::Cluster => self.reply(conn, cluster_reply(node), node),
            SessionEvent::Dump { name } => self.start_dump(conn, name, false, node),
            SessionEvent::DumpParts { name } => self.start_dump(conn, name, true, node),
            SessionEvent::Follow(request) => self.start_stream(conn, *request, node),
            SessionEvent::Verify(request) => node.outbox.push(Effect::Verify { conn, request }),
            SessionEvent::Activity { flags } => self.reply(conn, self.activity_reply(flags, node), node),
            SessionEvent::Cancel { id } => self.cancel(conn, id, node),
            // Another thread looks at the disk, which may hang.
            SessionEvent::Report(checks) => node.outbox.push(Effect::MeasureSpace { conn, checks }),
            SessionEvent::Expiry(expiry) => {
                self.external_status.handle_expiry(expiry);
                self.reply(conn, Reply::Empty, node);
            }
            SessionEvent::Archived(times, health) => {
                if let Some(effect) =
                    self.external_status.handle_archived(times, health.map(|it| *it), node.now)
                {
                    node.outbox.push(effect);
                }
                self.reply(conn, Reply::Empty, node);
            }
            SessionEvent::Interrupt => _ = self.with(conn, node, |client| client.interrupt()),
            SessionEvent::MoreRows if self.streams.handle_sent(conn) => {}
            SessionEvent::MoreRows => match self.dumps.resume(conn, node) {
                Some(step) => self.send_dump(conn, step, node),
                None => _ = self.with(conn, node, |client| client.resume()),
            },
            SessionEvent::RowsAbandoned => {
                _ = self.with(conn, node, |client| client.clean_up(SqlRequest::Abandon))
            }
            SessionEvent::PagesReleased => self.release_version(conn, node),
            SessionEvent::Close(reason) => {
                log::debug!("client {}: connection closed: {reason}", conn.0);
                node.outbox.push(Effect::Close { conn });
                self.remove(conn, node);
            }
            SessionEvent::PeerUpgrade { .. } => {
                // The connection stays open, but belongs to a peer now.
                self.remove(conn, node);
                return Some(event);
            }
            SessionEvent::Describe { .. }
            | SessionEvent::Weight { .. }
            | SessionEvent::MemberRuns { .. }
            | SessionEvent::Add { .. }
            | SessionEvent::Assign { .. }
            | SessionEvent::Remove { .. }
            | SessionEvent::Transfer { .. } => return Some(event),
        }
        None
    }

    fn handle_sql(&mut self, conn: ConnectionId, sql: Sql, node: &mut Context<'_>) {
        if (node.replica.is_ready() && !self.holds(conn, &sql, node.now))
            || matches!(sql, Sql::Finalize { .. })
        {
            self.run_sql(conn, sql, node);
        } else if node.replica.is_leading() {
            self.queue(conn, Queued::Sql(sql));
        } else {
            match follower_reads::check_follower_reads(self.is(conn, Client::wants_follower_reads), node) {
                Ok(()) => self.run_sql(conn, sql, node),
                Err(failure) => self.fail(conn, failure, node),
            }
        }
    }

    /// Whether a program's request has to wait for the transactions of other programs.
    fn holds(&mut self, conn: ConnectionId, sql: &Sql, now: Time) -> bool {
        self.drain.holds(sql)
            || (self.head_start.handle_request(sql, now) && !self.is(conn, Client::resumes_commit))
    }

    /// This node has won an election among several voters.
    pub fn handle_elected(&mut self, loss: LeaderLoss, now: Time) {
        self.head_start = HeadStart::after(loss, now);
    }

    fn run_sql(&mut self, conn: ConnectionId, sql: Sql, node: &mut Context<'_>) {
        let access = node.config.settings.pages;
        let is_draining = self.drain.is_waiting();
        let started = match self.connected.get(&conn).and_then(|client| client.wait_pragma(&sql)) {
            Some(pragma) => Some(self.start_wait(conn, (&sql, pragma), node)),
            None => self.with(conn, node, |client| client.run_sql(sql, access, is_draining)),
        };
        match started {
            Some(Ok(early_interrupt)) => {
                if let Some(number) = early_interrupt {
                    self.early_interrupts.push_back((
                        node.now.after(limits::EARLY_INTERRUPT_GRACE),
                        conn,
                        number,
                    ));
                }
                self.readers.handle_statement(node.now);
            }
            Some(Err(failure)) => self.fail(conn, failure, node),
            None => {}
        }
    }

    pub(super) fn fail(&mut self, conn: ConnectionId, failure: Failure, node: &mut Context<'_>) {
        self.reply(conn, Reply::Failure(failure), node);
    }

    fn queue(&mut self, conn: ConnectionId, request: Queued) {
        self.connected.entry(conn).and_modify(|client| client.queue(request));
    }

    pub(super) fn take_queued(
        &mut self,
        conn: ConnectionId,
        wanted: impl FnOnce(&Queued) -> bool,
    ) -> Option<Queued> {
        self.connected.get_mut(&conn)?.take_queued(wanted)
    }

    /// Queues the client's membership change or transfer. Like other waiting requests, it fails when
    /// leadership is lost.
    pub fn queue_change(&mut self, conn: ConnectionId, request: SessionEvent) {
        self.queue(conn, Queued::Change(request));
    }

    /// The client's change of the cluster, if it still waits.
    pub fn take_change(&mut self, conn: ConnectionId) -> Option<SessionEvent> {
        let queued = self.take_queued(conn, |queued| matches!(queued, Queued::Change(_)));
        if let Some(Queued::Change(request)) = queued { Some(request) } else { None }
    }

    /// Resumes the client's queued request, if there is one.
    pub fn run_queued(&mut self, conn: ConnectionId, node: &mut Context<'_>) {
        match self.take_queued(conn, |_| true) {
            Some(Queued::Open(name)) => _ = self.with(conn, node, |client| client.open(name)),
            Some(Queued::Sql(sql)) => self.handle_sql(conn, sql, node),
            Some(Queued::Dump { name, in_parts }) => self.start_dump(conn, name, in_parts, node),
            Some(Queued::Follow(request)) => self.start_stream(conn, *request, node),
            Some(Queued::Wait) => self.end_wait(conn, node),
            Some(Queued::Change(request)) => self.events.push_back(ClientEvent::Request(conn, request)),
            None => {}
        }
    }

    /// Whether a transfer has to wait for programs' transactions. If so, [`Self::advance_drain`] returns the
    /// transfer once they have ended.
    pub fn defers_transfer(&mut self, transfer: PlannedTransfer, node: &Context<'_>) -> bool {
        self.drain.defers(transfer, &self.connected, node)
    }

    pub fn defers_stop(&mut self, node: &Context<'_>) -> bool {
        self.drain.defers_stop(&self.connected, node)
    }

    pub fn advance_drain(&mut self, node: &Context<'_>) -> Option<DrainStep> {
        self.drain
            .advance(&self.connected, node)
            .or_else(|| self.head_start.advance(node.now).then_some(DrainStep::Resume))
    }

    /// A transfer or a head start has ended: programs begin their transactions. After a lost leadership these have failed already.
    pub fn resume_programs(&mut self, node: &mut Context<'_>) {
        let is_ready = node.replica.is_ready();
        for conn in self.connections() {
            if let Some(Queued::Sql(sql)) =
                self.take_queued(conn, |it| is_ready && matches!(it, Queued::Sql(_)))
            {
                self.handle_sql(conn, sql, node);
            }
        }
    }

    fn start_dump(&mut self, conn: ConnectionId, name: Vec<u8>, in_parts: bool, node: &mut Context<'_>) {
        let request = Queued::Dump { name: name.clone(), in_parts };
        // Hosts wait for a plain dump while their cluster shuts down, when no majority is left to confirm a leader.
        // Backups use a dump in parts.
        let is_immediate = !in_parts && node.replica.is_ready();
        if is_immediate || self.with(conn, node, |client| client.is_confirmed(request)) == Some(true) {
            match self.dumps.start(conn, &name, in_parts, node) {
                Ok(step) => self.send_dump(conn, step, node),
                Err(failure) => self.fail(conn, failure, node),
            }
        }
    }

    fn send_dump(&mut self, conn: ConnectionId, step: DumpStep, node: &mut Context<'_>) {
        self.readers.handle_statement(node.now);
        match step.reply {
            Some(part @ Reply::SomeParts(_)) => _ = self.with(conn, node, |client| client.send(part)),
            Some(last) => self.reply(conn, last, node),
            None => {}
        }
        self.forget_if_empty(step.finished, node.databases);
    }

    /// Pages that a dump had requested of a database's version, or the reason why one cannot be read.
    pub fn handle_pages_read(
        &mut self,
        conn: ConnectionId,
        version: (DatabaseId, VersionSeq),
        result: Result<Vec<(PageNo, Page)>, PageError>,
        node: &mut Context<'_>,
    ) {
        if self.streams.contains(conn) {
            return self.streams.handle_pages_read(conn, version, result);
        }
        match self.dumps.handle_pages_read(conn, version, result, node) {
            Ok(Some(step)) => self.send_dump(conn, step, node),
            Ok(None) => {}
            Err(_) => self.fail_dump(conn, failure::UNREADABLE, node),
        }
    }
}

/// The leader, if this node is a voter; other nodes reply that there is none, except to old clients.
fn leader_reply(legacy: bool, node: &Context<'_>) -> Reply {
    let own = node.consensus.configuration().get(node.config.id());
    let is_voter = own.is_some_and(|own| own.role == Role::Voter);
    match node.consensus.leader_and_address() {
        Some((id, address)) if legacy || is_voter => Reply::Server { id, address: address.into() },
        _ => Reply::Server { id: NodeId(0), address: Vec::new() },
    }
}

fn cluster_reply(node: &Context<'_>) -> Reply {
    let servers = node.consensus.configuration().servers.iter().map(|server| MemberInfo {
        id: server.id,
        address: node.consensus.address_of(server).into(),
        role: server.role,
    });
    Reply::Servers(servers.collect())
}
