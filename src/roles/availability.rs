//! Tracks unavailable members for the role manager: which servers to pass over for promotion, which will replace a
//! voter that is down, and which have been silent long enough to be removed.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::{NodeMetadata, NodeView, RoleChange};
use crate::base::{NodeId, Role, Time};

/// The number of rounds, each a second or more, for which a failed promotion counts against its server.
const FAILURE_ROUNDS: u64 = 600;

/// Keeps servers that answer requests, but cannot replicate, from being chosen for promotion repeatedly.
#[derive(Debug, Default)]
pub(super) struct Candidates {
    /// The round of each server's last failed promotion.
    failed: BTreeMap<NodeId, u64>,
    /// Servers that do not answer the leader's appends. That includes spares, which are sent none.
    unheard: BTreeSet<NodeId>,
}

impl Candidates {
    pub fn handle_failure(&mut self, id: NodeId, round: u64) {
        self.failed.insert(id, round);
    }

    pub fn set_unheard(&mut self, unheard: BTreeSet<NodeId>) {
        self.unheard = unheard;
    }

    pub fn unheard(&self) -> &BTreeSet<NodeId> {
        &self.unheard
    }

    /// Returns the servers for this round's plan. Those to be passed over are marked as never voting.
    ///
    /// A stand-by that does not answer appends is always passed over. In an idle cluster it would be promoted at once,
    /// and raise the quorum without contributing to it. After a failed promotion, a server is passed over until all
    /// other candidates have failed more recently.
    pub fn screen(&mut self, servers: &[NodeView], round: u64) -> Vec<NodeView> {
        self.failed.retain(|_, failed| round.saturating_sub(*failed) < FAILURE_ROUNDS);
        let is_fit = |it: &NodeView| {
            let is_heard = it.role == Role::Spare || !self.unheard.contains(&it.id);
            it.role != Role::Voter && is_heard && it.online.is_some_and(NodeMetadata::may_vote)
        };
        let best = servers.iter().filter(|it| is_fit(it)).map(|it| self.failed.get(&it.id)).min();
        let mut servers = servers.to_vec();
        for server in servers.iter_mut().filter(|it| it.role != Role::Voter) {
            if !is_fit(server) || Some(self.failed.get(&server.id)) != best {
                server.online =
                    server.online.map(|it| NodeMetadata { weight: NodeMetadata::NEVER_VOTES, ..it });
            }
        }
        servers
    }
}

/// The members that must not report ready because a voter is down.
///
/// An orchestrator takes a ready replacement as permission to stop the next machine. Other stand-bys and spares stay ready:
/// a load balancer would otherwise drop all of them for the loss of one voter.
#[derive(Debug, Default)]
pub(super) struct Replacements {
    /// Members added since the last check that all voters answered. One may join before the leader notices that a voter
    /// is down.
    newcomers: BTreeSet<NodeId>,
    /// Members that will become voters when the grace period ends.
    successors: BTreeSet<NodeId>,
    /// All voters answered at the last check. A new leader does not know yet.
    are_voters_up: bool,
}

impl Replacements {
    pub fn handle_added(&mut self, id: NodeId) {
        self.newcomers.insert(id);
    }

    /// Takes the results of a check. `after_grace` plans the changes for when no server is awaited any more.
    pub fn handle_check(&mut self, servers: &[NodeView], after_grace: impl FnOnce() -> Vec<RoleChange>) {
        if servers.iter().all(|it| it.role != Role::Voter || it.online.is_some()) {
            *self = Self { are_voters_up: true, ..Self::default() };
            return;
        }
        self.are_voters_up = false;
        self.newcomers.retain(|id| servers.iter().any(|it| it.id == *id));
        self.successors = after_grace().iter().filter(|it| it.role == Role::Voter).map(|it| it.id).collect();
    }

    pub fn are_voters_up(&self) -> bool {
        self.are_voters_up
    }

    pub fn ids(&self) -> impl Iterator<Item = NodeId> {
        self.newcomers.union(&self.successors).copied()
    }
}

/// Tracks since when each member has been silent, so that the leader can remove it after a long time.
///
/// Invariant: the quorum never changes, since only members without a vote are removed.
#[derive(Debug, Default)]
pub(super) struct Silences {
    since: BTreeMap<NodeId, Time>,
}

impl Silences {
    /// The member has said that it runs, although it may answer no request.
    pub fn handle_heard(&mut self, id: NodeId) {
        self.since.remove(&id);
    }

    /// Takes the results of a check. `unheard` are the members that do not answer the leader's appends.
    pub fn handle_check(&mut self, servers: &[NodeView], unheard: &BTreeSet<NodeId>, now: Time) {
        let silent = servers.iter().filter(|it| it.online.is_none() && unheard.contains(&it.id));
        self.since = silent.map(|it| (it.id, self.since.get(&it.id).copied().unwrap_or(now))).collect();
    }

    /// Returns the member to remove, if any. Nobody is removed while a voter is down, because the network may be at
    /// fault, and any member that returns could replace that voter.
    pub fn overdue(
        &self,
        servers: &[NodeView],
        unheard: &BTreeSet<NodeId>,
        limit: Duration,
        now: Time,
    ) -> Option<NodeId> {
        let is_down = |it: &NodeView| it.online.is_none() || unheard.contains(&it.id);
        if servers.iter().any(|it| it.role == Role::Voter && is_down(it)) {
            return None;
        }
        let (id, since) = self.since.iter().min_by_key(|(_, since)| **since)?;
        (now.since(*since) >= limit).then_some(*id)
    }
}
