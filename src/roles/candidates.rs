//! Keeps servers that answer requests, but cannot replicate, from being chosen for a vote again and again.

use std::collections::{BTreeMap, BTreeSet};

use super::{NodeMetadata, NodeView};
use crate::base::{NodeId, Role};

/// For so many rounds, each a second or more, a failed promotion counts against its server.
const FAILURE_ROUNDS: u64 = 600;

#[derive(Debug, Default)]
pub(super) struct Candidates {
    /// The round of each server's last failed promotion.
    failed: BTreeMap<NodeId, u64>,
    /// Those that do not answer the leader's appends. Spares get none.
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

    /// The servers for the plan of this round, in which those that are passed over refuse a vote.
    ///
    /// An unheard stand-by always is: in an idle cluster it would vote at once, and raise the majority without adding to
    /// it. After a failed promotion a server is passed over until all other candidates have failed since.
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
