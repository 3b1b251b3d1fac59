//! Admission of peers by cluster identity, and how a node gets its own.
//!
//! Invariant: a member of this node's configuration is refused only if both have a binding identity. So a cluster
//! cannot split itself over identities that its leaders assign, or that its C nodes lack.
//!
//! | The peer's identity | It is admitted |
//! |---|---|
//! | the same | always |
//! | another binding one | only if one is a recovery that lists the node with the other |
//! | another one, and either is assigned | if it is a member |
//! | none | if it is a member; or else unless the cluster is restored, recovered, or founded with one voter so far |
//!
//! This node may have missed that the peer was added, so the other members are asked before its next attempt.

use std::collections::VecDeque;
use std::time::Duration;

use dqlite_cluster::PeerAdmission;

use super::identity::identity_warning;
use crate::base::{Index, NodeId, Prng, Role, Time};
use crate::codec::identity::{ClusterId, ClusterIdentity, Origin, REPORT_ITEM, Relation};
use crate::codec::membership::Server;
use crate::codec::moves::Moves;
use crate::engine::ConnectionId;
use crate::node::core::Core;
use crate::node::effect::Effect;

/// Time between two rounds of questions about one unknown peer.
const ASK_INTERVAL: Duration = Duration::from_secs(1);

/// Limit for the members that are asked in one round, for the rounds in one interval, and for the confirmed peers that
/// are remembered.
const ASKED_MAX: usize = 8;

/// What the directory knows of its cluster beside the log.
#[derive(Clone, Debug, Default)]
pub struct ClusterFiles {
    pub identity: Option<ClusterIdentity>,
    pub moves: Moves,
}

/// What admission requests from the event loop.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum IdentityEffect {
    /// Store this identity, and connect to all peers anew with it.
    Changed(ClusterIdentity),
    /// Ask these servers whether both nodes are members. Result, if so: [`IdentityEvent::Confirmed`].
    Confirm { peer: NodeId, own: NodeId, servers: Vec<Server> },
}

/// What other threads find out for admission.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum IdentityEvent {
    /// Another member lists this node as a member.
    Confirmed(NodeId),
    /// The leader of this node's cluster has reported this identity. Spares get no messages that would tell it.
    Reported(ClusterIdentity),
}

/// The identity of this node's cluster.
#[derive(Debug, Default)]
pub(in crate::node) struct ClusterAdmission {
    identity: Option<ClusterIdentity>,
    /// The origin of the identity that this node makes if it leads without one.
    makes: Option<Origin>,
    confirmed: VecDeque<NodeId>,
    /// The peers about which the members were asked in the last interval.
    asked: Vec<(NodeId, Time)>,
}

impl Core {
    /// Takes what the directory has; call it before any connection. Without it the node never makes an identity.
    ///
    /// `founds`: an only member takes one at once. Otherwise it waits for the second entry, since programs empty the
    /// directory of their first node and expect it to follow the others again, as it does with the C library.
    pub fn set_cluster_files(
        &mut self,
        ClusterFiles { identity, moves }: ClusterFiles,
        founds: bool,
        now: Time,
    ) {
        let (id, address) = (self.config.consensus.id, &self.config.consensus.address);
        let members = self.consensus.configuration();
        if let Some(text) = identity_warning(id, address, moves.apply(members).as_ref().unwrap_or(members)) {
            log::warn!("{text}");
        }
        let makes = match members.servers.as_slice() {
            [only] if only.id == id && founds => Origin::Founded,
            [only] if only.id == id => Origin::Bootstrapped,
            _ => Origin::Assigned,
        };
        self.admission = ClusterAdmission { identity, makes: Some(makes), ..ClusterAdmission::default() };
        self.consensus.set_moves(moves);
        self.run_until_idle(now);
    }

    /// The identity of this node's cluster, if it knows one.
    #[must_use]
    pub fn cluster_identity(&self) -> Option<&ClusterIdentity> {
        self.admission.identity.as_ref()
    }

    /// Another thread has found something out.
    pub fn handle_identity_event(&mut self, event: IdentityEvent, now: Time) {
        match event {
            IdentityEvent::Confirmed(peer) if self.admission.confirmed.contains(&peer) => {}
            IdentityEvent::Confirmed(peer) => {
                self.admission.confirmed.push_front(peer);
                self.admission.confirmed.truncate(ASKED_MAX);
            }
            // The report of this node itself may be out of date.
            IdentityEvent::Reported(_) if self.is_leading() => {}
            IdentityEvent::Reported(theirs) => {
                let is_free = !self.is_bound() || self.consensus.last_index() == Index(0);
                if is_free || self.relation(Some(&theirs), NodeId(0)) == Relation::Successor {
                    self.adopt(theirs, now);
                }
            }
        }
        self.run_until_idle(now);
    }

    /// The items of a report.
    pub(in crate::node) fn identity_items(&self) -> Vec<(&'static str, String)> {
        let Some(own) = self.cluster_identity() else { return Vec::new() };
        let origin = own.origin.name().to_owned();
        vec![("cluster", own.id.to_string()), ("cluster_origin", origin), (REPORT_ITEM, own.encode())]
    }

    /// Makes an identity if this node leads a cluster without one. A follower that had one would have told it by now.
    pub(in crate::node) fn make_identity(&mut self, now: Time) {
        let Some(origin) = self.admission.makes.filter(|_| self.admission.identity.is_none()) else { return };
        if origin == Origin::Founded || (self.is_ready() && self.consensus.last_index() > Index(1)) {
            let id = ClusterId(Prng::new(!self.config.consensus.seed).next_u64());
            self.adopt(ClusterIdentity::new(id, origin), now);
        }
    }

    /// Lets a node that was added after a recovery exchange its earlier identity for this leader's.
    pub(in crate::node) fn include_members(&mut self, now: Time) {
        let Some(own) = self.cluster_identity().filter(|_| self.is_leading()) else { return };
        let members = self.consensus.configuration().servers.iter().map(|server| server.id);
        if let Some(wider) = own.including(members.filter(|id| *id != self.config.consensus.id)) {
            self.adopt(wider, now);
        }
    }

    /// Checks the identity with which a peer connects.
    ///
    /// # Errors
    /// The peer is refused; the text is for the log.
    pub(in crate::node) fn admit(
        &mut self,
        (id, address): (NodeId, &str),
        theirs: Option<&ClusterIdentity>,
        now: Time,
    ) -> Result<(), String> {
        let Some(own) = self.cluster_identity() else { return Ok(()) };
        let (relation, cluster) = (self.relation(theirs, id), own.id);
        let me = self.config.consensus.id;
        let needs_membership = match PeerAdmission::of(
            (own, me),
            (theirs, id),
            self.consensus.is_only_voter(),
        ) {
            PeerAdmission::Always => false,
            PeerAdmission::IfMember => true,
            PeerAdmission::Never => {
                let other = theirs.map_or(cluster, |theirs| theirs.id);
                return Err(format!(
                    "node {id} at {address} belongs to another cluster: to {other}, and this node to {cluster}"
                ));
            }
        };
        let knows_members = !self.consensus.configuration().servers.is_empty();
        if needs_membership && knows_members && !self.is_member(id) && !self.admission.confirmed.contains(&id)
        {
            self.ask_members_about(id, now);
            return Err(format!(
                "node {id} at {address} is no member of cluster {cluster} and does not have its identity: it belongs to \
                 another cluster, or was removed"
            ));
        }
        if let Some(theirs) = theirs.filter(|_| relation == Relation::Successor) {
            self.adopt(theirs.clone(), now);
        }
        Ok(())
    }

    /// Learns from a message that consensus has just handled. `acknowledges`: it confirms entries.
    pub(in crate::node) fn learn_identity(
        &mut self,
        conn: ConnectionId,
        from: NodeId,
        acknowledges: bool,
        now: Time,
    ) {
        if self.is_bound() {
            return;
        }
        let follows = self.consensus.leader() == Some(from);
        if follows {
            self.admission.makes = self.admission.makes.map(|_| Origin::Assigned);
        }
        let Some(theirs) = self.inbound.get(&conn).and_then(|inbound| inbound.identity()) else { return };
        let is_better = self.cluster_identity().is_none() || theirs.is_binding();
        // The leader of another cluster may send heartbeats to the address of an empty node, but no entry fits.
        let from_leader = follows && self.consensus.last_index() > Index(0);
        let from_follower = acknowledges && is_better && self.consensus.is_leader() && self.is_member(from);
        if (from_leader || from_follower) && self.cluster_identity() != Some(theirs) {
            self.adopt(theirs.clone(), now);
        }
    }

    fn is_bound(&self) -> bool {
        self.cluster_identity().is_some_and(ClusterIdentity::is_binding)
    }

    fn relation(&self, theirs: Option<&ClusterIdentity>, id: NodeId) -> Relation {
        ClusterIdentity::relation((self.cluster_identity(), self.config.consensus.id), (theirs, id))
    }

    /// Takes this identity, and closes the connections of nodes that it makes foreign.
    fn adopt(&mut self, identity: ClusterIdentity, now: Time) {
        if self.cluster_identity() == Some(&identity) {
            return;
        }
        if self.cluster_identity().is_none_or(|before| before.id != identity.id) {
            log::info!("this node belongs to cluster {} ({})", identity.id, identity.origin.name());
        }
        self.effects.push_back(Effect::Identity(IdentityEffect::Changed(identity.clone())));
        self.admission.identity = Some(identity);
        let foreign =
            self.inbound.iter().filter(|(_, it)| self.relation(it.identity(), it.id()) == Relation::Foreign);
        for conn in foreign.map(|(conn, _)| *conn).collect::<Vec<_>>() {
            self.close_inbound(conn, "it belongs to another cluster", now);
        }
    }

    fn ask_members_about(&mut self, peer: NodeId, now: Time) {
        // A leader knows the members best.
        if self.is_leading() {
            return;
        }
        let asked = &mut self.admission.asked;
        asked.retain(|(_, at)| now.since(*at) < ASK_INTERVAL);
        if asked.len() >= ASKED_MAX || asked.iter().any(|(id, _)| *id == peer) {
            return;
        }
        asked.push((peer, now));
        let own = self.config.consensus.id;
        let mut servers = self.consensus.configuration().servers.clone();
        servers.retain(|server| server.id != own);
        servers.sort_by_key(|server| server.role != Role::Voter);
        servers.truncate(ASKED_MAX);
        self.effects.push_back(Effect::Identity(IdentityEffect::Confirm { peer, own, servers }));
    }
}

#[cfg(test)]
mod tests;
