//! Changes of members and leadership transfers: passes them to consensus, and remembers who waits for each.
//!
//! After a `handle_*` that ends changes, call [`Membership::poll_ended`] until it returns `None`.

mod roles;

use std::cmp::Reverse;
use std::collections::VecDeque;
use std::time::Duration;

use crate::base::{Index, NodeId, Term, Time};
use crate::codec::client::{Failure, failure};
use crate::codec::membership::Configuration;
use crate::consensus::membership::{ChangeError, is_voter};
use crate::consensus::{Change, Consensus, Started};
use crate::engine::ConnectionId;
use crate::node::config::CoreConfig;
use crate::node::effect::{Effect, HandoverStep, Outbox};
use crate::node::replica::DataReplica;
use crate::roles::{Manager, NodeMetadata, OwnLead, Targets, TransferCause};

/// The membership changes and leadership transfers that are queued or in progress.
pub(in crate::node) struct Membership {
    id: NodeId,
    /// Changes that have begun, in order.
    pending: Vec<(ChangeRequester, Pending)>,
    /// Changes whose requesters have not been told the outcome yet.
    ended: VecDeque<(ChangeRequester, Result<(), Failure>)>,
    /// Clients that wait to begin a change, each with its deadline.
    queued: VecDeque<(ConnectionId, Time)>,
    manager: Manager,
    /// The configuration at the start of role management's current round of requests.
    asked: Configuration,
    /// What this node tells a leader's role management.
    metadata: NodeMetadata,
    lead: OwnLead,
    /// The cause of the transfer in progress, if it was requested here. Other parts of the node transfer only after a fault.
    transfer_cause: Option<TransferCause>,
    /// The voter to which role management wants a transfer, until that is planned.
    better_leader: Option<NodeId>,
    departure: Departure,
}

/// The requester of a cluster change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::node) enum ChangeRequester {
    Client(ConnectionId),
    Roles,
    /// The leader preference, which does not wait for the outcome.
    Placement,
    /// The program, which requested a handover.
    Handover,
}

/// What the requester waits for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Pending {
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

impl Membership {
    pub fn new(config: &CoreConfig) -> Self {
        Self {
            id: config.id(),
            pending: Vec::new(),
            ended: VecDeque::new(),
            queued: VecDeque::new(),
            manager: Manager::new(false, config.id(), Targets { voters: 0, standbys: 0 }),
            asked: Configuration::default(),
            lead: OwnLead::new(config.settings.roles.lead),
            transfer_cause: None,
            better_leader: None,
            departure: Departure::default(),
            metadata: NodeMetadata {
                failure_domain: config.failure_domain,
                weight: if config.settings.never_votes { NodeMetadata::NEVER_VOTES } else { 0 },
            },
        }
    }

    pub fn poll_timeout(&self) -> Option<Time> {
        Time::earliest([self.manager.poll_timeout(), self.queued.front().map(|&(_, until)| until)])
    }

    /// Begins a change of members, unless consensus refuses it.
    pub fn change(
        &mut self,
        requester: ChangeRequester,
        change: &Change,
        consensus: &mut Consensus,
    ) -> Result<(), ChangeError> {
        let (Change::Add { id, .. } | Change::Assign { id, .. } | Change::Remove { id }) = *change;
        let pending = match consensus.request_change(change)? {
            Started::Entry(index, term) => Pending::Entry(index, term),
            Started::Promotion => Pending::Promotion(id),
        };
        self.pending.push((requester, pending));
        if matches!(change, Change::Add { .. }) {
            self.manager.handle_added(id);
        }
        Ok(())
    }

    /// Begins a leadership transfer, unless consensus refuses it. Id 0 stands for any voter.
    pub fn transfer(
        &mut self,
        requester: ChangeRequester,
        id: NodeId,
        consensus: &mut Consensus,
    ) -> Result<(), ChangeError> {
        self.pending.push((requester, Pending::Transfer(consensus.transfer(id)?)));
        self.transfer_cause = match requester {
            ChangeRequester::Client(_) if id == NodeId(0) => Some(TransferCause::AnyOther),
            ChangeRequester::Client(_) => Some(TransferCause::Named),
            ChangeRequester::Roles | ChangeRequester::Placement | ChangeRequester::Handover => {
                self.transfer_cause.or(Some(TransferCause::Routine))
            }
        };
        Ok(())
    }

    pub fn departure_mut(&mut self) -> &mut Departure {
        &mut self.departure
    }

    pub fn is_stopping(&self, now: Time) -> bool {
        self.departure.is_announced(now)
    }

    /// Begins the handover that the program has requested, if another voter can take over.
    pub fn hand_over(&mut self, replica: &DataReplica, consensus: &mut Consensus, outbox: &mut Outbox) {
        let members = consensus.configuration().clone();
        let is_alone = members.voters().all(|server| server.id == self.id);
        let step = if is_alone || !is_voter(&members, self.id) || replica.unavailable().is_some() {
            HandoverStep::Impossible
        } else if !replica.is_leading() {
            outbox.push(Effect::Handover(HandoverStep::Begun(members)));
            self.handover_end(consensus)
        } else if let Err(refusal) = self.transfer_for_handover(consensus) {
            log::warn!("leadership was not transferred: {}", refusal.text());
            HandoverStep::Impossible
        } else {
            HandoverStep::Begun(members)
        };
        outbox.push(Effect::Handover(step));
    }

    fn transfer_for_handover(&mut self, consensus: &mut Consensus) -> Result<(), ChangeError> {
        self.transfer(ChangeRequester::Handover, self.departure.next_leader(consensus), consensus)
            // A transfer to another voter may have begun.
            .or_else(|_| self.transfer(ChangeRequester::Handover, NodeId(0), consensus))
    }

    fn handover_end(&self, consensus: &Consensus) -> HandoverStep {
        let leader = consensus.leader_and_address().filter(|(id, _)| *id != self.id);
        HandoverStep::Ended { leader: leader.map(|(_, address)| address.to_owned()) }
    }

    /// The client waits for the end of another change, at most `until` this time.
    pub fn queue(&mut self, conn: ConnectionId, until: Time) {
        self.queued.push_back((conn, until));
    }

    /// The client that has waited longest, if its change may begin now.
    pub fn poll_next(&mut self, consensus: &Consensus) -> Option<ConnectionId> {
        if self.queued.is_empty() || consensus.is_changing() {
            return None;
        }
        self.queued.pop_front().map(|(conn, _)| conn)
    }

    /// The next client that has waited too long.
    pub fn poll_late(&mut self, now: Time) -> Option<ConnectionId> {
        let &(_, until) = self.queued.front()?;
        if now < until {
            return None;
        }
        self.queued.pop_front().map(|(conn, _)| conn)
    }

    /// The next client whose change has ended, with the outcome. Other requesters are told here.
    pub fn poll_ended(
        &mut self,
        consensus: &Consensus,
        outbox: &mut Outbox,
        now: Time,
    ) -> Option<(ConnectionId, Result<(), Failure>)> {
        loop {
            match self.ended.pop_front()? {
                (ChangeRequester::Client(conn), outcome) => return Some((conn, outcome)),
                (ChangeRequester::Roles, _) => self.manager.handle_ended(now),
                (ChangeRequester::Placement, _) => {}
                (ChangeRequester::Handover, _) => outbox.push(Effect::Handover(self.handover_end(consensus))),
            }
        }
    }

    /// The server has caught up and its promotion has this entry, or the promotion has failed.
    pub fn handle_promotion_ended(&mut self, id: NodeId, outcome: Result<(Index, Term), ChangeError>) {
        if outcome == Err(ChangeError::NoConnection) {
            self.manager.handle_promotion_failed(id);
        }
        match outcome {
            Ok((index, term)) => {
                let promoted = self.pending.iter_mut().filter(|(_, it)| *it == Pending::Promotion(id));
                promoted.for_each(|(_, pending)| *pending = Pending::Entry(index, term));
            }
            Err(refusal) => self.end(|pending| pending == Pending::Promotion(id), &Err(refusal.into())),
        }
    }

    pub fn handle_transfer_ended(
        &mut self,
        target: NodeId,
        given_up: bool,
        consensus: &Consensus,
        now: Time,
    ) {
        let cause = self.transfer_cause.take().unwrap_or(TransferCause::Fault);
        if given_up {
            self.lead.handle_transferred(cause, (target, consensus.term()), now);
        }
        let outcome = if given_up { Ok(()) } else { Err(failure::TRANSFER_FAILED) };
        self.end(|pending| pending == Pending::Transfer(target), &outcome);
    }

    /// The configuration of this entry is committed.
    pub fn handle_applied(&mut self, index: Index, term: Term) {
        self.end(|pending| pending == Pending::Entry(index, term), &Ok(()));
    }

    /// This node will not learn the outcomes of its changes. A transfer ends by itself.
    pub fn handle_leadership_lost(&mut self) {
        // Changes that have not begun get the same failure as other requests.
        self.queued.clear();
        self.end(
            |pending| !matches!(pending, Pending::Transfer(_)),
            &Err(failure::MEMBERSHIP_LEADERSHIP_LOST),
        );
    }

    /// Entries from `lost_from` on are lost because the disk is full, and so are the changes in them.
    pub fn handle_entries_lost(&mut self, lost_from: Index) {
        let is_lost = |pending| matches!(pending, Pending::Entry(index, _) if index >= lost_from);
        self.end(is_lost, &Err(ChangeError::Io.into()));
    }

    pub fn handle_client_left(&mut self, conn: ConnectionId) {
        self.pending.retain(|&(waiting, _)| waiting != ChangeRequester::Client(conn));
        self.queued.retain(|&(waiting, _)| waiting != conn);
    }

    fn end(&mut self, has_ended: impl Fn(Pending) -> bool, outcome: &Result<(), Failure>) {
        let ended = self.pending.iter().filter(|(_, pending)| has_ended(*pending));
        self.ended.extend(ended.map(|(requester, _)| (*requester, outcome.clone())));
        self.pending.retain(|(_, pending)| !has_ended(*pending));
    }
}

/// How long a stopping node reports itself as offline: longer than a stop takes. The time is limited because
/// the host may keep the node running after all.
const STOP_TIME_MAX: Duration = Duration::from_secs(15);

/// Whether this node is about to stop, and which voters it knows to be staying.
///
/// The node reports itself as offline before it asks which voters are online. So if two voters stop together,
/// at least one of them sees the other as offline.
#[derive(Debug, Default)]
pub(in crate::node) struct Departure {
    stopping_until: Time,
    /// Voters that were up after this node began to report itself as offline.
    staying: Vec<NodeId>,
}

impl Departure {
    pub fn announce(&mut self, now: Time) {
        self.stopping_until = now.after(STOP_TIME_MAX);
    }

    pub fn is_announced(&self, now: Time) -> bool {
        now < self.stopping_until
    }

    pub fn set_staying(&mut self, voters: Vec<NodeId>) {
        self.staying = voters;
    }

    /// The staying voter with the longest log, or else 0 for any voter. Consensus alone could choose one that has just stopped.
    pub fn next_leader(&self, consensus: &Consensus) -> NodeId {
        let staying = consensus.replicating().filter(|id| self.staying.contains(id));
        staying.min_by_key(|id| Reverse(consensus.stored_by(*id))).unwrap_or(NodeId(0))
    }
}
