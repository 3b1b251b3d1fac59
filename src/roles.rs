//! Role management: which servers are voters, stand-bys or spares, and which one takes over from a server
//! that leaves.
//!
//! This module is pure. Its input is the list of servers with the metadata of those that responded; its
//! output is changes of roles. [`plan()`] decides a round of changes. [`Manager`] decides when to check, with
//! at most one change in progress. It also removes silent members, and moves leadership to a preferred voter.
//! [`successors`] chooses the servers that get a vote in a handover.
//! [`Readiness`] says whether a node does its part. Nothing here opens connections or changes a configuration.

mod availability;
mod lead;
mod manager;
mod placement;
mod plan;
mod readiness;

pub use lead::{LeadPreference, LeadWish, OwnLead, TransferCause};
pub use manager::{Effect, Manager, RolePolicy};
pub use placement::VoterReport;
pub use plan::{Resignation, has_majority_without, plan, resignation, successors};
pub use readiness::{Listed, MemberRoles, Readiness, Replication};

use crate::base::{NodeId, Role};

/// Metadata that a server sends about itself.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct NodeMetadata {
    /// Servers that fail together have the same number.
    pub failure_domain: u64,
    /// Servers with a low weight become voters first.
    pub weight: u64,
}

impl NodeMetadata {
    /// The weight of a server that must never vote. Leaders that do not know this value promote the server last: it is
    /// the highest in 32 bits too, which is all that the C library compares.
    pub const NEVER_VOTES: u64 = 0x7fff_ffff_7fff_ffff;

    pub fn may_vote(self) -> bool {
        self.weight != Self::NEVER_VOTES
    }

    /// Sets a weight that a client has sent, unless the operator has configured the node never to vote.
    pub fn reweigh(&mut self, weight: u64) {
        if self.weight != Self::NEVER_VOTES {
            self.weight = weight;
        }
    }
}

/// A server of the configuration, with its metadata if it responded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct NodeView {
    pub id: NodeId,
    /// Its role in the configuration.
    pub role: Role,
    /// The metadata; `None` if the server did not respond, which counts as offline.
    pub online: Option<NodeMetadata>,
}

/// Wanted numbers of voters and stand-bys. Numbers below zero count as zero.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Targets {
    /// Number of voters, including the leader.
    pub voters: i32,
    pub standbys: i32,
}

impl Targets {
    /// The wanted number of servers with this role; no spare is needed.
    pub fn of(self, role: Role) -> usize {
        let wanted = match role {
            Role::Voter => self.voters,
            Role::StandBy => self.standbys,
            Role::Spare => 0,
        };
        usize::try_from(wanted).unwrap_or(0)
    }
}

/// A new role for a server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RoleChange {
    pub id: NodeId,
    /// The role to assign to it.
    pub role: Role,
}
