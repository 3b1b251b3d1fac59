//! Routes cluster events: peer messages, the cluster identity, membership changes and leadership transfers.

use std::collections::BTreeMap;
use std::time::Duration;

use super::Core;
use crate::base::{NodeId, Time};
use crate::codec::client::{Failure, failure};
use crate::codec::peer::{Incoming, InstallSnapshot, Message};
use crate::consensus::membership::ChangeError;
use crate::consensus::{Change, Probed};
use crate::engine::ConnectionId;
use crate::node::clients::Clients;
use crate::node::clients::drain::{DrainStep, PlannedTransfer};
use crate::node::cluster::admission::{ClusterFiles, IdentityEvent};
use crate::node::cluster::membership::ChangeRequester;
use crate::node::cluster::peers::{Peers, Received};
use crate::node::effect::{Effect, HandoverStep, Outbox};
use crate::node::last_writes::LastWrites;
use crate::node::status::NodeStatus;
use crate::roles::{Manager, NodeMetadata, Targets, VoterReport};
use crate::session::{Reply, SessionEvent};

impl Core {
    /// Whether this node keeps ignoring the only leader that it hears, and may have writes which that one lacks.
    pub fn stays_apart(&self) -> bool {
        self.leader_monitor.stays_apart()
    }

    /// Passes in the cluster state from the data directory; call this before any connection. Without the call
    /// the node never makes an identity.
    ///
    /// If `founds` is set, a sole member creates an identity at once. Otherwise it waits for a write or a member, since
    /// programs empty the directory of their first node and expect it to follow the others again, as it does
    /// with the C library.
    pub fn set_cluster_files(&mut self, files: ClusterFiles, founds: bool, now: Time) {
        self.with_peers(now, |peers, node, _| peers.set_cluster_files(&files, founds, node));
        // Without a binding identity, no leader can be told from that of the log's own cluster.
        self.consensus.allow_erasing(files.identity.as_ref().is_some_and(|it| it.is_binding()));
        self.consensus.set_moves(files.moves);
        if let Some(stored) = &files.expected_archives {
            self.clients.expect_archives(stored, now);
        }
        self.run_until_idle(now);
    }

    /// Handles a result from another thread that is needed to admit peers.
    pub fn handle_identity_event(&mut self, event: IdentityEvent, now: Time) {
        self.with_peers(now, |peers, node, outbox| peers.handle_identity_event(event, node, outbox));
        self.run_until_idle(now);
    }

    /// A peer could not be reached; the reason is kept for the log.
    pub fn handle_unreachable(&mut self, id: NodeId, text: &str, now: Time) {
        self.leader_monitor.handle_unreachable(id, text, now);
    }

    /// Handles the result of the leader probe whose ID is `probe`.
    pub fn handle_probed(&mut self, probe: u64, found: Probed, now: Time) {
        self.consensus.handle_probed(probe, found, now);
        self.run_until_idle(now);
    }

    /// The node is about to stop. A leader frees its followers from their promises not to vote, and a
    /// follower asks to be freed.
    pub fn handle_stop(&mut self, now: Time) {
        self.consensus.handle_stop(now);
        self.run_until_idle(now);
    }

    /// Stops programs from beginning transactions at this leader. Returns whether the stop should wait for open ones.
    pub fn defers_stop(&mut self, now: Time) -> bool {
        self.with_clients(now, |clients, node| clients.defers_stop(node))
    }

    /// No further transaction enters the log through this node. It still replicates, and streams its log to archivers.
    pub fn end_writes(&mut self) {
        self.replica.end_writes();
    }

    pub fn last_writes(&self) -> LastWrites {
        self.replica.last_writes(&self.consensus)
    }

    pub fn set_failure_domain(&mut self, code: u64) {
        self.membership.metadata_mut().failure_domain = code;
    }

    /// From now on this node chooses the roles of all nodes whenever it leads.
    pub fn enable_role_management(&mut self, targets: Targets, now: Time) {
        *self.membership.roles_mut() = Manager::new(true, self.config.id(), targets);
        self.membership.roles_mut().set_policy(self.config.settings.roles);
        self.membership.roles_mut().handle_leading(self.replica.is_ready(), now);
    }

    /// Sets the numbers of voters and stand-bys that role management aims at.
    pub fn set_role_targets(&mut self, targets: Targets) {
        self.membership.roles_mut().set_targets(targets);
    }

    /// Sets how long role management waits for an absent server before it gives its role to another.
    pub fn set_role_grace(&mut self, grace: Duration) {
        self.membership.roles_mut().set_grace(grace);
    }

    /// Metadata of the servers that answered in this round; the others are left out.
    pub fn handle_described(&mut self, round: u64, answers: &BTreeMap<NodeId, NodeMetadata>, now: Time) {
        self.membership.handle_described(round, answers, &self.consensus, now);
        self.run_until_idle(now);
    }

    /// The voters' reports, before [`Self::handle_described`] of the same round.
    pub fn handle_voter_reports(&mut self, round: u64, reports: BTreeMap<NodeId, VoterReport>) {
        self.membership.roles_mut().handle_reports(round, reports);
    }

    /// The node is about to stop, and reports itself as offline to role managers. Returns the first step of
    /// its handover.
    pub fn announce_stop(&mut self, now: Time) -> HandoverStep {
        self.membership.departure_mut().announce(now);
        HandoverStep::Begun(self.consensus.configuration().clone())
    }

    /// Names the voters to which a handover gives leadership, if possible.
    pub fn set_staying_voters(&mut self, voters: Vec<NodeId>) {
        self.membership.departure_mut().set_staying(voters);
    }

    /// Starts a handover. Role management on this node ends; leadership goes to the voter with the longest log.
    /// [`Effect::Handover`] reports the progress.
    pub fn handle_handover(&mut self, now: Time) {
        self.membership.roles_mut().switch_off();
        if !self.defers_transfer(PlannedTransfer::Handover, now) {
            self.membership.hand_over(&self.replica, &mut self.consensus, &mut self.outbox);
            self.run_until_idle(now);
        }
    }

    /// The handover has failed, so the node may continue: role management continues too.
    pub fn handle_handover_failed(&mut self, now: Time) {
        self.membership.roles_mut().switch_on(self.replica.is_ready(), now);
        self.run_until_idle(now);
    }

    pub(super) fn with_peers<R>(
        &mut self,
        now: Time,
        act: impl FnOnce(&mut Peers, NodeStatus<'_>, &mut Outbox) -> R,
    ) -> R {
        let Self { config, consensus, replica, peers, outbox, .. } = self;
        act(peers, NodeStatus { config, consensus, replica, now }, outbox)
    }

    /// Another server sent bytes on this connection.
    pub(super) fn handle_peer_bytes(&mut self, conn: ConnectionId, bytes: &[u8], now: Time) {
        // A copy of a lone node's directory can become a member of that node's cluster, and needs only the later entries.
        if self.consensus.has_disposable_log() && self.with_peers(now, Peers::prefer_own_cluster) {
            self.consensus.allow_erasing(false);
        }
        self.with_peers(now, |peers, node, _| peers.handle_bytes(conn, bytes, node));
        while let Some((from, address, received)) =
            self.with_peers(now, |peers, node, outbox| peers.poll_received(conn, node, outbox))
        {
            match received {
                Received::Whole(incoming) => self.route_incoming(conn, (from, &address), incoming, now),
                Received::PartOfAppend(term) => {
                    return self.consensus.handle_append_arriving(from, &address, term, now);
                }
            }
        }
    }

    fn route_incoming(
        &mut self,
        conn: ConnectionId,
        (from, address): (NodeId, &str),
        incoming: Incoming,
        now: Time,
    ) {
        self.leader_monitor.handle_received(from, now);
        self.consensus.allow_rewinding(!self.snapshots.is_running());
        match incoming {
            Incoming::Message(Message::InstallSnapshot(head)) => {
                self.handle_snapshot_head(conn, (from, address), head, now);
            }
            Incoming::Message(message) if self.has_no_space_for(&message) => {}
            Incoming::Message(message) => {
                let acknowledges = matches!(message, Message::AppendResult(result) if result.rejected == 0);
                self.consensus.handle_peer(from, address, message, now);
                self.with_peers(now, |peers, node, outbox| {
                    peers.learn_identity(conn, acknowledges, node, outbox)
                });
            }
            Incoming::SnapshotBytes(bytes) => self.intake.handle_bytes(conn, bytes, &mut self.outbox, now),
            Incoming::SnapshotEnd => self.intake.handle_end(conn),
        }
    }

    pub(super) fn handle_snapshot_head(
        &mut self,
        conn: ConnectionId,
        sender: (NodeId, &str),
        head: InstallSnapshot,
        now: Time,
    ) {
        if self.intake.handle_head(conn, sender, &head, &mut self.consensus, &mut self.outbox, now) {
            let form = self.snapshots.space_mut().handle_intake(head.data_bytes);
            self.outbox.push(Effect::TakeSnapshot(head, form));
        }
    }

    /// The configuration has changed: forgets the state of removed members.
    pub(super) fn forget_removed_members(&mut self) {
        self.peers.forget_removed(self.consensus.configuration());
        self.leader_monitor.forget_removed(self.consensus.configuration());
    }

    /// A client requests a change of members or a leadership transfer.
    pub(super) fn handle_change_request(&mut self, conn: ConnectionId, request: SessionEvent, now: Time) {
        if !self.replica.is_ready() {
            self.clients.queue_change(conn, request);
        } else if self.is_asked_to_stay(conn, &request) {
            self.membership.roles_mut().handle_chosen();
            self.reply(conn, Reply::Empty, now);
        } else if self.consensus.is_changing() && !matches!(request, SessionEvent::Transfer { .. }) {
            // The change waits for the one in progress, as writers wait for each other.
            self.clients.queue_change(conn, request);
            self.membership.queue(conn, now.after(self.config.timeouts.wait));
            self.refuse_late_changes(now);
        } else if let Err(failure) = self.begin_change(conn, request, now) {
            self.reply(conn, Reply::Failure(failure), now);
        }
    }

    /// Whether a client names this leader in a transfer. Without extensions that is an error, as in C.
    fn is_asked_to_stay(&self, conn: ConnectionId, request: &SessionEvent) -> bool {
        *request == SessionEvent::Transfer { id: self.config.id() }
            && self.clients.session(conn).is_some_and(|session| session.has_extensions())
    }

    fn begin_change(&mut self, conn: ConnectionId, request: SessionEvent, now: Time) -> Result<(), Failure> {
        if let Some(transfer) = PlannedTransfer::of(conn, &request, self.config.id())
            && self.defers_transfer(transfer, now)
        {
            return Ok(());
        }
        let requester = ChangeRequester::Client(conn);
        let change = match request {
            SessionEvent::Transfer { id } => {
                return Ok(self.membership.transfer(requester, id, &mut self.consensus)?);
            }
            SessionEvent::Add { id, address } => match String::from_utf8(address) {
                Ok(_) if id == NodeId(0) => return Err(failure::BAD_ID),
                Ok(address) => Change::Add { id, address },
                Err(_) => return Err(Failure::new(1, "server address is not valid: expected UTF-8 text")),
            },
            SessionEvent::Assign { id, role } => Change::Assign { id, role },
            SessionEvent::Remove { id } => Change::Remove { id },
            _ => return Err(failure::REQUEST_TYPE),
        };
        self.consensus.note_time(now);
        Ok(self.membership.change(requester, &change, &mut self.consensus)?)
    }

    /// Begins the change that has waited longest, if possible.
    pub(super) fn begin_next_change(&mut self, now: Time) -> bool {
        let Some(conn) = self.membership.poll_next(&self.consensus) else { return false };
        if let Some(request) = self.clients.take_change(conn) {
            self.handle_change_request(conn, request, now);
        }
        true
    }

    /// Fails changes that have waited too long: a server that is being promoted may never catch up.
    pub(super) fn refuse_late_changes(&mut self, now: Time) {
        while let Some(conn) = self.membership.poll_late(now) {
            if self.clients.take_change(conn).is_some() {
                self.reply(conn, Reply::Failure(ChangeError::InProgress.into()), now);
            }
        }
    }

    /// Sends the outcomes of finished changes to their requesters.
    pub(super) fn report_changes(&mut self, now: Time) {
        while let Some((conn, outcome)) = self.membership.poll_ended(&self.consensus, &mut self.outbox, now) {
            self.reply(conn, outcome.map_or_else(Reply::Failure, |()| Reply::Empty), now);
        }
    }

    /// Plans the transfer that role management wants. Returns whether there was one.
    pub(super) fn move_lead(&mut self, now: Time) -> bool {
        let Some(transfer) = self.membership.take_better_leader().map(PlannedTransfer::Preferred) else {
            return false;
        };
        if !self.defers_transfer(transfer, now) {
            self.begin_transfer(transfer, now);
        }
        true
    }

    fn defers_transfer(&mut self, transfer: PlannedTransfer, now: Time) -> bool {
        self.with_clients(now, |clients, node| clients.defers_transfer(transfer, node))
    }

    /// Begins transfers when programs' transactions have ended, and lets programs continue after the
    /// transfers. Returns whether either happened.
    pub(super) fn advance_drain(&mut self, now: Time) -> bool {
        match self.with_clients(now, |clients, node| clients.advance_drain(node)) {
            None => return false,
            Some(DrainStep::Transfer(transfers)) => {
                transfers.into_iter().for_each(|it| self.begin_transfer(it, now))
            }
            Some(DrainStep::Resume) => self.with_clients(now, Clients::resume_programs),
        }
        true
    }

    fn begin_transfer(&mut self, transfer: PlannedTransfer, now: Time) {
        self.consensus.note_time(now);
        if let PlannedTransfer::Preferred(id) = transfer {
            return self.membership.move_lead(id, &mut self.consensus);
        }
        match transfer.request(self.config.id()) {
            None => self.handle_handover(now),
            Some((conn, _)) if self.clients.session(conn).is_none() => {}
            Some((conn, request)) if self.is_leading() => self.handle_change_request(conn, request, now),
            Some((conn, _)) => self.reply(conn, Reply::Failure(failure::NOT_LEADER), now),
        }
    }
}
