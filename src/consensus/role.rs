//! The role that the caller sees. It is raft-rs's role, except that a sole voter with a full disk still serves reads as
//! the leader.
//!
//! The documentation of [`super`] has the rules for a full disk.

use raft::StateRole;

use super::Effect;
use super::replica::RaftReplica;
use crate::base::{Index, NodeId, Term, Time, limits};

/// A role with its term, and a follower's leader if known.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ElectionState {
    Leader(Term),
    Follower(Term, Option<NodeId>),
}

impl ElectionState {
    pub(super) fn leads(self) -> bool {
        matches!(self, Self::Leader(_))
    }
}

#[derive(Clone, Copy, Debug)]
struct DiskFull {
    /// The last index of the log, set while this node still acts as the leader for reads. It serves them once that
    /// entry is applied.
    leads: Option<Index>,
    retry_at: Time,
    /// The ticket whose success ends the disk-full state.
    trial: Option<u64>,
}

/// The role last announced to the caller, and the disk-full state.
#[derive(Debug)]
pub(super) struct VisibleRole {
    announced: ElectionState,
    disk_full: Option<DiskFull>,
    /// This node leaves leadership to others.
    declines: bool,
}

impl VisibleRole {
    pub(super) fn new(term: Term) -> Self {
        Self { announced: ElectionState::Follower(term, None), disk_full: None, declines: false }
    }

    pub(super) fn declines(&self) -> bool {
        self.declines
    }

    pub(super) fn set_declines(&mut self, declines: bool) {
        self.declines = declines;
    }

    /// The role at this moment.
    pub(super) fn current(&self, replica: &RaftReplica) -> ElectionState {
        if self.leads_for_readers() {
            return self.announced;
        }
        let Some(raw) = replica.raw() else { return self.announced };
        let raft = &raw.raft;
        match raft.state {
            StateRole::Leader => ElectionState::Leader(Term(raft.term)),
            StateRole::Follower | StateRole::Candidate | StateRole::PreCandidate => {
                let leader = (raft.leader_id != 0).then_some(NodeId(raft.leader_id));
                ElectionState::Follower(Term(raft.term), leader)
            }
        }
    }

    /// The role that was announced last.
    pub(super) fn announced(&self) -> ElectionState {
        self.announced
    }

    /// Returns the effects that announce a new role; none if the role has not changed.
    pub(super) fn announce(&mut self, replica: &RaftReplica) -> Vec<Effect> {
        let current = self.current(replica);
        match (std::mem::replace(&mut self.announced, current), current) {
            (before, _) if before == current => Vec::new(),
            // The end of the last leadership was not announced: its proposals may be lost all the same.
            (ElectionState::Leader(_), ElectionState::Leader(term)) => {
                vec![Effect::BecameFollower { term, leader: None }, Effect::BecameLeader { term }]
            }
            (_, ElectionState::Leader(term)) => vec![Effect::BecameLeader { term }],
            (_, ElectionState::Follower(term, leader)) => vec![Effect::BecameFollower { term, leader }],
        }
    }

    /// The disk is full, and the entries from `lost_from` on are dropped. `only_voter`: the role until then, if this
    /// node led as the only voter.
    pub(super) fn handle_disk_full(
        &mut self,
        lost_from: Index,
        only_voter: Option<ElectionState>,
        now: Time,
    ) -> Option<Effect> {
        let is_announced = self.leads_for_readers();
        let retry_at = now.after(limits::DISK_SPACE_RETRY);
        self.disk_full =
            Some(DiskFull { leads: only_voter.map(|_| lost_from.prev()), retry_at, trial: None });
        if is_announced {
            return None;
        }
        self.announced = only_voter?;
        Some(Effect::OutOfSpace { lost_from })
    }

    /// There may be disk space again. Returns whether to campaign, whose write, `next_ticket`, then tests the disk.
    pub(super) fn handle_space_available(&mut self, next_ticket: u64) -> bool {
        let Some(disk_full) = &mut self.disk_full else { return false };
        if disk_full.leads.is_none() {
            // Elections are allowed again. If a vote finds no disk space, the disk-full state begins again.
            self.disk_full = None;
            return false;
        }
        let campaigns = disk_full.trial.is_none();
        disk_full.trial.get_or_insert(next_ticket);
        campaigns
    }

    /// Whether it is time to try a full disk again.
    pub(super) fn is_retry_due(&self, now: Time) -> bool {
        self.disk_full.is_some_and(|disk_full| disk_full.trial.is_none() && disk_full.retry_at <= now)
    }

    /// The work up to `ticket` is durable. If the trial was among it, proposals are accepted again.
    pub(super) fn handle_persisted(&mut self, replica: &RaftReplica, ticket: u64) -> Option<Effect> {
        let ends =
            |full: &mut DiskFull| full.leads.is_none() || full.trial.is_some_and(|trial| trial <= ticket);
        self.disk_full.take_if(ends)?.leads?;
        let ElectionState::Leader(term) = self.current(replica) else { return None };
        self.announced = ElectionState::Leader(term);
        Some(Effect::BecameLeader { term })
    }

    /// Stops leading for readers if another node leads: that node has a configuration which this one does not know.
    pub(super) fn check_other_leader(&mut self, replica: &RaftReplica) {
        if let Some(disk_full) = &mut self.disk_full
            && replica
                .raw()
                .is_some_and(|raw| raw.raft.leader_id != 0 && raw.raft.leader_id != replica.id().0)
        {
            disk_full.leads = None;
        }
    }

    /// Whether this node leads, and has applied all that earlier leaders may have acknowledged.
    pub(super) fn may_read(&self, replica: &RaftReplica, applied: Index) -> bool {
        let ElectionState::Leader(term) = self.current(replica) else { return false };
        match self.disk_full.and_then(|disk_full| disk_full.leads) {
            Some(last) => applied >= last,
            None => replica.term_at(applied) == Some(term),
        }
    }

    pub(super) fn is_disk_full(&self) -> bool {
        self.disk_full.is_some()
    }

    /// Whether the disk is full, but this node still acts as the leader for reads.
    pub(super) fn leads_for_readers(&self) -> bool {
        self.disk_full.is_some_and(|disk_full| disk_full.leads.is_some())
    }
}
