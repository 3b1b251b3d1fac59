//! Removal of members that have been silent for a long time.
//!
//! Invariant: the quorum never changes, since only members without a vote are removed.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::NodeView;
use crate::base::{NodeId, Role, Time};

/// The members that one leader misses, and since when.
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

    /// The member to remove. None is while a voter is down: the fault may be the network's, and any member that returns
    /// could replace that voter.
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
