//! The members that must not report ready because a voter is down.
//!
//! An orchestrator takes a ready replacement as permission to stop the next machine. Other stand-bys and spares stay ready:
//! a load balancer would otherwise drop all of them for the loss of one voter.

use std::collections::BTreeSet;

use super::{NodeView, RoleChange};
use crate::base::{NodeId, Role};

#[derive(Debug, Default)]
pub(super) struct Replacements {
    /// Added since the last check that all voters answered. One may join before the leader misses the voter.
    newcomers: BTreeSet<NodeId>,
    /// They get a vote when the grace period ends.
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
