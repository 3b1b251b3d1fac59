//! Requests about the node and its cluster: members, roles, leadership transfer.

use crate::base::{Index, NodeId, Role, Term, Time};
use crate::codec::client::{Failure, failure};
use crate::consensus::membership::ChangeError;
use crate::consensus::{self, Change, Started};
use crate::engine::ConnectionId;
use crate::node::clients::Queued;
use crate::node::clients::drain::PlannedTransfer;
use crate::node::core::Core;
use crate::session::{MemberInfo, Reply, SessionEvent};

/// The requester of a cluster change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::node) enum ChangeRequester {
    Client(ConnectionId),
    Roles,
    /// The program, which requested a handover.
    Handover,
}

/// What the requester waits for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::node) enum Pending {
    /// This entry to be applied.
    Entry(Index, Term),
    /// This server to catch up; an entry follows.
    Promotion(NodeId),
    /// This server to lead.
    Transfer(NodeId),
}

impl From<ChangeError> for Failure {
    fn from(refusal: ChangeError) -> Self {
        Self::new(refusal.code(), refusal.text())
    }
}

impl Core {
    /// Replies, or prepares the reply, to a request that needs no SQL connection.
    pub(in crate::node) fn handle_node_request(
        &mut self,
        conn: ConnectionId,
        event: SessionEvent,
        now: Time,
    ) {
        match event {
            SessionEvent::Leader { legacy } => {
                let reply = self.leader_reply(legacy);
                self.note_leader_named(conn);
                self.reply(conn, reply, now);
            }
            SessionEvent::Cluster => {
                let servers = self.consensus.configuration().servers.iter().map(|server| MemberInfo {
                    id: server.id,
                    address: self.consensus.address_of(server).into(),
                    role: server.role,
                });
                let reply = Reply::Servers(servers.collect());
                self.reply(conn, reply, now);
            }
            SessionEvent::Describe => {
                let (failure_domain, weight) = (self.config.failure_domain, self.weight);
                self.reply(conn, Reply::Metadata { failure_domain, weight }, now);
            }
            SessionEvent::Weight { weight } => {
                self.weight = weight;
                self.reply(conn, Reply::Empty, now);
            }
            SessionEvent::Dump { .. } | SessionEvent::DumpParts { .. }
                if !self.is_confirmed(conn, Queued::Node(event.clone()), now) => {}
            SessionEvent::Dump { name } => self.dump(conn, &name, now),
            SessionEvent::DumpParts { name } => self.dump_parts(conn, &name, now),
            SessionEvent::Report => self.report(conn),
            SessionEvent::Add { .. }
            | SessionEvent::Assign { .. }
            | SessionEvent::Remove { .. }
            | SessionEvent::Transfer { .. }
                if !self.is_ready() =>
            {
                self.queue_request(conn, Queued::Node(event));
            }
            SessionEvent::Add { .. } | SessionEvent::Assign { .. } | SessionEvent::Remove { .. }
                if self.consensus.is_changing() =>
            {
                self.queue_change(conn, event, now);
            }
            SessionEvent::Add { id, address } => match String::from_utf8(address) {
                Ok(_) if id == NodeId(0) => self.fail(conn, &failure::BAD_ID, now),
                Ok(address) => self.change(conn, &Change::Add { id, address }, now),
                Err(_) => {
                    let failure = Failure::new(1, "server address is not valid: UTF-8 text expected");
                    self.fail(conn, &failure, now);
                }
            },
            SessionEvent::Assign { id, role } => self.change(conn, &Change::Assign { id, role }, now),
            SessionEvent::Remove { id } => self.change(conn, &Change::Remove { id }, now),
            SessionEvent::Transfer { id } => self.transfer(conn, id, now),
            SessionEvent::Open { .. }
            | SessionEvent::Sql(_)
            | SessionEvent::Expiry(_)
            | SessionEvent::Interrupt
            | SessionEvent::MoreRows
            | SessionEvent::RowsAbandoned
            | SessionEvent::PagesReleased
            | SessionEvent::PeerUpgrade { .. }
            | SessionEvent::Close(_) => {}
        }
    }

    /// The leader, if this node is a voter; other nodes reply that there is none, except to old clients.
    fn leader_reply(&self, legacy: bool) -> Reply {
        let configuration = self.consensus.configuration();
        let is_voter =
            configuration.get(self.config.consensus.id).is_some_and(|server| server.role == Role::Voter);
        match self.consensus.leader_place().filter(|_| is_voter || legacy) {
            Some((id, address)) => Reply::Server { id, address: address.into() },
            None => Reply::Server { id: NodeId(0), address: Vec::new() },
        }
    }

    fn change(&mut self, conn: ConnectionId, change: &Change, now: Time) {
        if self.defers_change(conn, change, now) {
            return;
        }
        self.consensus.note_time(now);
        match self.consensus.request_change(change) {
            Ok(Started::Entry(index, term)) => {
                self.wait_for_change(ChangeRequester::Client(conn), Pending::Entry(index, term))
            }
            Ok(Started::Promotion) => {
                let Change::Assign { id, .. } = change else { return };
                self.wait_for_change(ChangeRequester::Client(conn), Pending::Promotion(*id));
            }
            Err(refusal) => self.fail(conn, &refusal.into(), now),
        }
    }

    /// Another change of members is in progress. This one waits for its end, as writers wait for each other.
    fn queue_change(&mut self, conn: ConnectionId, event: SessionEvent, now: Time) {
        let Some(client) = self.clients.get_mut(&conn) else { return };
        client.queued = Some(Queued::Node(event));
        self.queued_changes.push_back((conn, now.after(self.config.timeouts.wait)));
        self.refuse_late_changes(now);
    }

    /// Fails changes that have waited too long: a server that is being promoted may never catch up.
    pub(in crate::node) fn refuse_late_changes(&mut self, now: Time) {
        while let Some(&(conn, until)) = self.queued_changes.front()
            && until <= now
        {
            self.queued_changes.pop_front();
            if self.clients.get(&conn).is_some_and(|client| matches!(client.queued, Some(Queued::Node(_)))) {
                self.fail(conn, &ChangeError::InProgress.into(), now);
            }
        }
    }

    /// Begins the change that has waited longest, if possible.
    pub(in crate::node) fn begin_next_change(&mut self, now: Time) -> bool {
        if self.queued_changes.is_empty() || self.consensus.is_changing() {
            return false;
        }
        let Some((conn, _)) = self.queued_changes.pop_front() else { return false };
        let Some(client) = self.clients.get_mut(&conn) else { return true };
        match client.queued.take() {
            Some(Queued::Node(event)) => self.handle_node_request(conn, event, now),
            other => client.queued = other,
        }
        true
    }

    fn transfer(&mut self, conn: ConnectionId, id: NodeId, now: Time) {
        if self.defers_transfer(PlannedTransfer::Client(conn, id), now) {
            return;
        }
        match self.consensus.transfer(id) {
            Ok(target) => self.wait_for_change(ChangeRequester::Client(conn), Pending::Transfer(target)),
            Err(refusal) => self.fail(conn, &refusal.into(), now),
        }
    }

    fn wait_for_change(&mut self, requester: ChangeRequester, pending: Pending) {
        self.changes.push_back((requester, pending));
    }

    /// Sends the result of a change to its requester.
    fn end_change(&mut self, requester: ChangeRequester, outcome: Result<(), Failure>, now: Time) {
        match (requester, outcome) {
            (ChangeRequester::Client(conn), Ok(())) => self.reply(conn, Reply::Empty, now),
            (ChangeRequester::Client(conn), Err(failure)) => self.fail(conn, &failure, now),
            (ChangeRequester::Roles, _) => self.roles.manager.handle_ended(now),
            (ChangeRequester::Handover, _) => self.report_leader(),
        }
    }

    /// Handles effects of consensus about promotions and transfers.
    pub(in crate::node) fn follow_membership(&mut self, effect: consensus::Effect, now: Time) {
        match effect {
            consensus::Effect::PromotionEnded { id, outcome } => {
                for requester in self.take_changes(|pending| pending == Pending::Promotion(id)) {
                    match outcome {
                        Ok((index, term)) => self.wait_for_change(requester, Pending::Entry(index, term)),
                        Err(refusal) => self.end_change(requester, Err(refusal.into()), now),
                    }
                }
            }
            consensus::Effect::TransferEnded { target, given_up } => {
                for requester in self.take_changes(|pending| pending == Pending::Transfer(target)) {
                    let outcome = if given_up { Ok(()) } else { Err(failure::TRANSFER_FAILED) };
                    self.end_change(requester, outcome, now);
                }
            }
            _ => {}
        }
    }

    /// The configuration of this entry is committed: its requester gets the reply.
    pub(in crate::node) fn finish_changes(&mut self, index: Index, term: Term, now: Time) {
        for requester in self.take_changes(|pending| pending == Pending::Entry(index, term)) {
            self.end_change(requester, Ok(()), now);
        }
    }

    /// Leadership is lost: this node will not learn the results of its changes. A transfer ends by itself.
    pub(in crate::node) fn fail_changes(&mut self, now: Time) {
        // Changes that have not begun get the same failure as other requests.
        self.queued_changes.clear();
        for requester in self.take_changes(|pending| !matches!(pending, Pending::Transfer(_))) {
            self.end_change(requester, Err(failure::MEMBERSHIP_LEADERSHIP_LOST), now);
        }
    }

    /// Entries from `lost_from` on are lost because the disk is full, and so are the changes in them.
    pub(in crate::node) fn fail_lost_changes(&mut self, lost_from: Index, now: Time) {
        let lost = |pending| matches!(pending, Pending::Entry(index, _) if index >= lost_from);
        for requester in self.take_changes(lost) {
            self.end_change(requester, Err(ChangeError::Io.into()), now);
        }
    }

    /// The client's connection is closed.
    pub(in crate::node) fn forget_changes(&mut self, conn: ConnectionId) {
        self.changes.retain(|&(waiting, _)| waiting != ChangeRequester::Client(conn));
        self.queued_changes.retain(|&(waiting, _)| waiting != conn);
    }

    fn take_changes(&mut self, matches: impl Fn(Pending) -> bool) -> Vec<ChangeRequester> {
        let taken =
            self.changes.iter().filter(|(_, pending)| matches(*pending)).map(|(requester, _)| *requester);
        let taken: Vec<ChangeRequester> = taken.collect();
        self.changes.retain(|(_, pending)| !matches(*pending));
        taken
    }
}
