//! What nodes and clients conclude from [`ClusterIdentity::relation`].
//!
//! `Same` and `Foreign` are conclusive. In the other cases the member lists decide, and when in doubt each caller
//! makes its own safe choice: a node admits a member, a server ignores a leader, and a client refuses no node.

use crate::cluster::{BOOTSTRAP_IDS, ClusterIdentity, Member, NodeId, Origin, Relation};

/// Whether a node accepts Raft messages from a peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PeerAdmission {
    Always,
    /// Only if the peer is a member of the node's cluster.
    IfMember,
    Never,
}

impl PeerAdmission {
    /// The decision of a node with an identity. `is_only_voter`: no other node could have added the peer.
    pub fn of(
        (ours, me): (&ClusterIdentity, NodeId),
        peer: (Option<&ClusterIdentity>, NodeId),
        is_only_voter: bool,
    ) -> Self {
        let needs_membership = match ClusterIdentity::relation((Some(ours), me), peer) {
            Relation::Same => false,
            Relation::Foreign => return Self::Never,
            Relation::Successor | Relation::Predecessor => is_only_voter,
            Relation::Unknown => {
                peer.0.is_some()
                    || ours.replaces_another()
                    || (ours.origin == Origin::Founded && is_only_voter)
            }
        };
        if needs_membership { Self::IfMember } else { Self::Always }
    }
}

/// What a node knows of itself and its cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClusterView {
    pub id: NodeId,
    /// `None` on nodes of the C library.
    pub identity: Option<ClusterIdentity>,
    /// Empty on a spare that has never had a role.
    pub members: Vec<Member>,
}

impl ClusterView {
    /// What the identities of the two nodes say.
    pub fn relation(&self, other: &Self) -> Relation {
        ClusterIdentity::relation((self.identity.as_ref(), self.id), (other.identity.as_ref(), other.id))
    }

    /// Whether a client must not use both nodes. Nodes that list each other may differ for a while after an upgrade or
    /// a recovery.
    pub fn is_foreign_to(&self, other: &Self) -> bool {
        let lists = |a: &Self, b: &Self| a.members.is_empty() || a.members.iter().any(|it| it.id == b.id);
        let are_strangers = !lists(self, other) || !lists(other, self);
        match (self.relation(other), &self.identity, &other.identity) {
            (Relation::Same, ..) | (_, None, None) => false,
            (Relation::Foreign, ..) => true,
            (_, Some(_), Some(_)) => are_strangers,
            // A node that is about to join has neither an identity nor members.
            (_, Some(one), None) => one.replaces_another() && are_strangers && !other.members.is_empty(),
            (_, None, Some(_)) => other.is_foreign_to(self),
        }
    }

    /// Whether `leader` leads the cluster of this node, whose address is `address`. When in doubt, a leader that
    /// does not list this node counts as another cluster's: a removed server that keeps running does no harm.
    pub fn is_led_by(&self, address: &[u8], leader: &Self) -> bool {
        // The first nodes of all clusters have the same ID, so their addresses must match too.
        let lists = |id: NodeId, address: &[u8]| {
            leader
                .members
                .iter()
                .any(|it| it.id == id && (it.address == address || !BOOTSTRAP_IDS.contains(&id)))
        };
        let identities = self.identity.as_ref().zip(leader.identity.as_ref());
        let is_left_out = identities.is_some_and(|(ours, theirs)| ours.has_left_out((theirs, leader.id)));
        match self.relation(leader) {
            Relation::Same | Relation::Successor => true,
            Relation::Foreign => false,
            Relation::Predecessor => lists(self.id, address),
            // The cluster from before a recovery still lists this node.
            Relation::Unknown if is_left_out => false,
            Relation::Unknown => {
                let differs =
                    leader.identity.as_ref().is_some_and(|it| it.is_binding() || self.identity.is_some());
                let overlaps =
                    self.members.is_empty() || self.members.iter().any(|it| lists(it.id, &it.address));
                lists(self.id, address) || (!differs && overlaps)
            }
        }
    }
}

#[cfg(test)]
mod tests;
