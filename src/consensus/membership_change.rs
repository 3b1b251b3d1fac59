//! Membership changes, promotions and transfers of leadership.
//!
//! A change is one entry with the complete next configuration. It is in force here from its append on. It is
//! refused while another change is not committed, during a promotion or transfer, and before an entry of this
//! leader's own term is committed. The last rule closes the known hole of single-server changes across leader
//! changes.

use raft::StateRole;
use raft::eraftpb::{ConfChange, ConfChangeType};

use super::adapter::{Consensus, ElectionState};
use super::membership::{
    self, CatchUp, ChangeError, Placed, Promotion, RaftMembers, is_voter, transfer_target, voters_changed,
};
use super::seeded_bugs::SeededBug;
use super::{ConsensusError, Effect, Reads};
use crate::base::{EntryKind, Index, NodeId, Payload, Role, Term, Time};
use crate::codec::membership::{Configuration, Server};
use crate::codec::moves::Moves;

/// A membership change that a client requests.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Change {
    /// A new node, as a spare.
    Add {
        id: NodeId,
        address: String,
    },
    /// Another role for a node.
    Assign {
        id: NodeId,
        role: Role,
    },
    Remove {
        id: NodeId,
    },
}

/// The next step of an accepted change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Started {
    /// This entry was appended; the change is done once it is applied.
    Entry(Index, Term),
    /// The node to promote has to catch up first; [`Effect::PromotionEnded`] follows.
    Promotion,
}

/// Leadership is being handed over.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Transfer {
    target: NodeId,
    until: Time,
    /// Until this time at most, the order to take over waits for the voters to confirm their release.
    releases_until: Option<Time>,
}

impl Consensus {
    /// Begins a change of members.
    ///
    /// # Errors
    /// The error for the client; nothing was changed.
    pub fn request_change(&mut self, change: &Change) -> Result<Started, ChangeError> {
        self.may_change()?;
        let current = self.configuration();
        let next = match change {
            Change::Add { id, address } => membership::add(current, *id, address)?,
            Change::Assign { id, role } => membership::assign(current, *id, *role)?,
            Change::Remove { id } => membership::remove(current, *id)?,
        };
        if let Change::Assign { id, role: Role::Voter } = *change
            && self.stored_by(id) < self.last_index()
        {
            self.promotion = Some(Promotion::new(id, self.last_index(), self.now));
            self.sync_members();
            return Ok(Started::Promotion);
        }
        self.propose_change(&next).map(|(index, term)| Started::Entry(index, term))
    }

    /// Appends `next` as the configuration; it is in force at once.
    ///
    /// # Errors
    /// The error for the client; nothing was changed.
    ///
    /// # Panics
    /// When more than one node becomes a voter or ceases to be one: majorities before and after might not
    /// meet.
    pub fn propose_change(&mut self, next: &Configuration) -> Result<(Index, Term), ChangeError> {
        let changed = voters_changed(self.configuration(), next);
        assert!(changed <= 1, "configuration change: one voter at most expected to change, found {changed}");
        self.may_change()?;
        let payload = Payload::from_bytes(&next.encode());
        let (index, term) = self.append(EntryKind::Change, payload).map_err(ChangeError::from)?;
        if !self.has_bug(SeededBug::LateConfiguration) {
            self.membership.handle_stored(Placed { configuration: next.clone(), index });
        }
        self.sync_members();
        Ok((index, term))
    }

    /// Whether a change of members has to wait for the end of another one, or of a transfer.
    #[must_use]
    pub fn is_changing(&self) -> bool {
        self.may_change() == Err(ChangeError::InProgress)
    }

    /// The peers that this leader promotes, or sends a snapshot.
    pub fn catching_up(&self) -> impl Iterator<Item = NodeId> {
        let ids = self.configuration().servers.iter().map(|server| server.id);
        ids.filter(|id| {
            self.promotion.is_some_and(|it| it.id == *id) || self.awaits_snapshot(*id, self.term())
        })
    }

    /// Dials these members at their new addresses, and commits those once this node leads.
    pub fn set_moves(&mut self, moves: Moves) {
        self.moves = moves;
    }

    /// Drops the moves once the cluster has committed them, or an only member's own address supersedes them. Returns
    /// whether that has just happened.
    pub fn end_moves(&mut self) -> bool {
        if self.moves == Moves::default() {
            return false;
        }
        // Before that the log may still get older entries, with the old addresses.
        let is_current = self.leader().is_some() && self.term_at(self.applied) == Some(self.term());
        let have_ended = match self.configuration().servers.as_slice() {
            [only] if only.id == self.config.id => true,
            servers => servers.iter().all(|server| *self.moves.address(server) == server.address),
        };
        let ends = is_current && have_ended && !self.has_pending_change();
        if ends {
            self.moves = Moves::default();
        }
        ends
    }

    /// The address at which this member is now.
    #[must_use]
    pub fn address_of<'a>(&'a self, server: &'a Server) -> &'a str {
        self.moves.address(server)
    }

    /// Corrects the addresses of a renumbered cluster, or that of an only member that has moved: clients keep that
    /// list and look for the cluster there. In a larger cluster, the other members may have reasons to use another
    /// address than the node's own.
    pub fn correct_own_address(&mut self) {
        let next = match self.configuration().servers.as_slice() {
            [member] if member.id == self.config.id => {
                let moved = Server { address: self.config.address.clone(), ..member.clone() };
                (moved != *member).then(|| Configuration { servers: vec![moved] })
            }
            _ => self.moves.apply(self.configuration()),
        };
        let Some(next) = next else { return };
        for (old, new) in
            self.configuration().servers.iter().zip(&next.servers).filter(|(old, new)| old != new)
        {
            log::info!("node {} has moved from {} to {}", old.id, old.address, new.address);
        }
        if let Err(refusal) = self.propose_change(&next) {
            log::warn!("the members in this directory keep its old address: {}", refusal.text());
        }
    }

    fn may_change(&self) -> Result<(), ChangeError> {
        if self.transfer.is_some() {
            return Err(ChangeError::InProgress);
        }
        self.may_propose()?;
        let settled = self.raw.as_ref().is_some_and(|raw| raw.raft.commit_to_current_term());
        if !settled || self.promotion.is_some() || self.membership.is_pending() {
            return Err(ChangeError::InProgress);
        }
        Ok(())
    }

    /// The index up to which a peer's log is known to be stored.
    pub(super) fn stored_by(&self, id: NodeId) -> Index {
        let progress = self.raw.as_ref().and_then(|raw| raw.raft.prs().get(id.0));
        Index(progress.map_or(0, |progress| progress.matched))
    }

    /// Checks whether the node that is being promoted has caught up. Not during a transfer: nothing may be
    /// proposed then, and most transfers end with this leadership.
    pub(super) fn check_promotion(&mut self) {
        let (last, now, timeout) = (self.last_index(), self.now, self.config.election_timeout);
        // The new voter also has to store the uncommitted entries.
        let may_propose = self.transfer.is_none() && self.fits_backlog(0);
        let Some(mut promotion) = self.promotion.filter(|_| may_propose) else { return };
        let stored = self.stored_by(promotion.id);
        if self.takes_snapshot(promotion.id) {
            promotion.handle_snapshot(None, now);
        } else if self.tail_of(promotion.id).is_some() {
            promotion.handle_snapshot(Some(stored), now);
        }
        match promotion.handle_progress(stored, last, now, timeout) {
            CatchUp::Waiting => self.promotion = Some(promotion),
            CatchUp::Ready => {
                self.promotion = None;
                let next = membership::assign(self.configuration(), promotion.id, Role::Voter);
                let outcome = next.and_then(|next| self.propose_change(&next));
                self.end_promotion(promotion.id, outcome);
            }
            CatchUp::TooSlow => {
                self.promotion = None;
                self.end_promotion(promotion.id, Err(ChangeError::NoConnection));
            }
        }
    }

    pub(super) fn end_promotion(&mut self, id: NodeId, outcome: Result<(Index, Term), ChangeError>) {
        self.sync_members();
        self.effects.push_back(Effect::PromotionEnded { id, outcome });
    }

    /// Promotion and transfer end without result when the leadership ends.
    pub(super) fn handle_leadership_lost(&mut self) {
        match self.promotion.take() {
            Some(promotion) => self.end_promotion(promotion.id, Err(ChangeError::LeadershipLost)),
            None => self.sync_members(),
        }
    }

    /// Hands leadership to voter `wanted`, or for 0 to the voter with the longest log.
    /// [`Effect::TransferEnded`] follows, after an election timeout at the latest. Until then nothing is
    /// proposed. Calls during a transfer share its end.
    ///
    /// # Errors
    /// The error for the client; nothing was begun.
    pub fn transfer(&mut self, wanted: NodeId) -> Result<NodeId, ChangeError> {
        if !self.is_leader() {
            return Err(ChangeError::NotLeader);
        }
        if let Some(Transfer { target, .. }) = self.transfer {
            return if [NodeId(0), target].contains(&wanted) {
                Ok(target)
            } else {
                Err(ChangeError::InProgress)
            };
        }
        // In an idle cluster a voter that is down has all entries, too.
        let rank = |id| (self.is_up(id), self.stored_by(id));
        let target = transfer_target(self.configuration(), self.config.id, wanted, rank)?;
        self.may_propose()?;
        let until = self.now.after(self.config.election_timeout);
        let releases_until = Some(self.now.after(self.config.heartbeat));
        self.transfer = Some(Transfer { target, until, releases_until });
        self.release_lease();
        self.advance_transfer();
        Ok(target)
    }

    /// Orders the target of a transfer to take over, once it and a majority are free to vote. An order that comes
    /// too early is safe, but may fail.
    pub(super) fn advance_transfer(&mut self) {
        let Some(Transfer { target, releases_until: Some(until), .. }) = self.transfer else { return };
        // A voter that is down would make a majority that gives no votes.
        let is_free = |id| self.peers.is_free(id) && self.is_up(id);
        if self.config.reads == Reads::Quorum
            || self.now >= until
            || (is_free(target) && self.is_majority(is_free))
        {
            self.transfer = self.transfer.map(|transfer| Transfer { releases_until: None, ..transfer });
            if self.leadership.is_some() {
                self.call("transfer", |raw| raw.transfer_leader(target.0));
            }
        }
    }

    /// Whether the peer has answered this leader a moment ago.
    fn is_up(&self, id: NodeId) -> bool {
        let heard = self.leadership.as_ref().and_then(|it| it.known_peer(id)?.heard);
        heard.is_some_and(|at| self.now.since(at) < 2 * self.config.heartbeat)
    }

    /// Checks whether a transfer has ended: another node leads, or the time is over.
    pub(super) fn check_transfer(&mut self) {
        let Some(transfer) = self.transfer else { return };
        let followed = self.leader().is_some_and(|leader| leader != self.config.id);
        if followed || self.now >= transfer.until || self.raw.is_none() {
            self.transfer = None;
            self.call("end of transfer", |raw| raw.raft.abort_leader_transfer());
            self.resume_lease();
            let given_up = !self.is_leader();
            self.effects.push_back(Effect::TransferEnded { target: transfer.target, given_up });
        }
    }

    /// The configuration in which this node does not vote is committed: another one has to lead.
    pub(super) fn step_down_if_removed(&mut self) {
        let leads = self.raw.as_ref().is_some_and(|raw| raw.raft.state == StateRole::Leader);
        // A node that still replays its log may have got its vote by a later one.
        let configurations = [self.membership.committed(), self.membership.in_force()];
        if leads && !configurations.iter().any(|placed| is_voter(&placed.configuration, self.config.id)) {
            self.step_down();
        }
    }

    /// Gives up leadership. This node may be elected again.
    pub(super) fn step_down(&mut self) {
        self.call("step down", |raw| {
            let term = raw.raft.term;
            raw.raft.become_follower(term, 0);
        });
    }

    /// Whether this node may ask for votes although it votes no more. The configuration that says so is not
    /// committed, and perhaps no other node has it. Then this log is the longest, no other node can be
    /// elected without its vote, and it has to finish the change. Its own vote does not count.
    pub(super) fn may_finish_own_removal(&self) -> bool {
        let me = self.config.id;
        self.membership.is_pending()
            && !is_voter(&self.membership.in_force().configuration, me)
            && is_voter(&self.membership.committed().configuration, me)
    }

    /// The members as raft-rs is to know them at this moment.
    pub(super) fn raft_members(&self) -> RaftMembers {
        let leads = matches!(self.standing(), ElectionState::Leader(_));
        let myself = (leads || self.may_finish_own_removal()).then_some(self.config.id);
        RaftMembers::of(self.configuration(), myself, self.promotion.map(|promotion| promotion.id))
    }

    /// Brings raft-rs's voters and learners in line with the configuration in force, one at a time: two
    /// in one call would begin a joint configuration.
    pub(super) fn sync_members(&mut self) {
        let wanted = self.raft_members();
        let changed = self.call("configuration", |raw| {
            let known = raw.raft.prs().conf().to_conf_state();
            let all = wanted.voters.union(&wanted.learners).copied();
            let gone: Vec<u64> = (known.voters.iter().chain(&known.learners).copied())
                .filter(|id| !wanted.voters.contains(id) && !wanted.learners.contains(id))
                .collect();
            let added: Vec<u64> = (all.clone())
                .filter(|id| !known.voters.contains(id) && !known.learners.contains(id))
                .collect();
            // New voters first: the last voter cannot be taken away.
            let mut changes = Vec::new();
            for id in wanted.voters.iter().filter(|id| !known.voters.contains(id)) {
                changes.push((*id, ConfChangeType::AddNode));
            }
            for id in all.filter(|id| wanted.learners.contains(id) && !known.learners.contains(id)) {
                changes.push((id, ConfChangeType::AddLearnerNode));
            }
            changes.extend(gone.into_iter().map(|id| (id, ConfChangeType::RemoveNode)));
            for (node_id, kind) in changes {
                let mut change = ConfChange { node_id, ..ConfChange::default() };
                change.set_change_type(kind);
                raw.apply_conf_change(&change)?;
            }
            Ok::<_, raft::Error>(added)
        });
        match changed {
            Some(Ok(added)) => added.into_iter().for_each(|id| self.reset_peer(NodeId(id))),
            Some(Err(error)) => {
                self.fail(&format!("configuration in force cannot be taken over: {error}"));
            }
            None => {}
        }
    }

    /// Replication to this node begins now. The node may have been emptied or replaced since it was a member
    /// before.
    fn reset_peer(&mut self, id: NodeId) {
        if let Some(leadership) = &mut self.leadership {
            leadership.peers.remove(&id);
        }
        self.peers.handle_added(id);
        self.end_pauses(|peer, _| peer == id);
    }
}

impl From<ConsensusError> for ChangeError {
    fn from(refused: ConsensusError) -> Self {
        match refused {
            ConsensusError::NotLeader | ConsensusError::Unavailable => Self::NotLeader,
            ConsensusError::ChangePending | ConsensusError::Backlog => Self::InProgress,
            ConsensusError::OutOfSpace => Self::Io,
        }
    }
}
