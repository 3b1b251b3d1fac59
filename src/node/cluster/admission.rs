//! Admission of peers by cluster identity, and how a node gets its own.
//!
//! Invariant: a member of this node's configuration is refused only if both have a binding identity. So a cluster
//! cannot split itself over identities that its leaders assign, or that its C nodes lack.
//!
//! | The peer's identity | It is admitted |
//! |---|---|
//! | the same | always |
//! | another binding one | only if one is a recovery that lists the node with the other, and not a clone beside a leader |
//! | another one, and either is assigned | if it is a member |
//! | none | if it is a member; or else unless the cluster is restored, recovered, or founded with one voter so far |
//!
//! This node may have missed that the peer was added, so the other members are asked before its next attempt.
//!
//! A node with the log of a lone node of another ID admits any other cluster, whose leader then replaces that log.

use std::collections::VecDeque;
use std::time::Duration;

use dqlite_formats::cluster::PeerAdmission;

use super::impostors::identity_warning;
use crate::base::{Index, NodeId, Role, Time};
use crate::codec::identity::{ClusterId, ClusterIdentity, Origin, Relation};
use crate::codec::moves::Moves;
use crate::consensus::Consensus;
use crate::node::effect::{Effect, IdentityEffect, Outbox};
use crate::node::status::NodeStatus;

/// Time between two rounds of questions about one unknown peer.
const ASK_INTERVAL: Duration = Duration::from_secs(1);

/// Limit for the members that are asked in one round, for the rounds in one interval, and for the confirmed peers that
/// are remembered.
const ASKED_MAX: usize = 8;

/// How long a connection attempt from another cluster is reported as a problem: several times the longest
/// pause between its attempts.
const CALL_MEMORY: Duration = Duration::from_secs(30);

/// Election timeouts without a leader after which a recovered copy is admitted. A working cluster elects one within two.
const COPY_WAIT_TIMEOUTS: u32 = 4;

/// Cluster state that the data directory stores outside the log.
#[derive(Clone, Debug, Default)]
pub struct ClusterFiles {
    pub identity: Option<ClusterIdentity>,
    pub moves: Moves,
    pub expected_archives: Option<String>,
}

/// Results of other threads' requests that affect admission.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum IdentityEvent {
    /// Another member lists the node with this ID as a member.
    Confirmed(NodeId),
    /// The leader of this node's cluster has reported this identity. Spares get no messages that would carry
    /// it.
    Reported(ClusterIdentity),
}

/// The identity of this node's cluster. Methods that find a better one return it, for [`Self::adopt`].
#[derive(Debug, Default)]
pub(super) struct ClusterAdmission {
    identity: Option<ClusterIdentity>,
    /// The origin of the identity that this node makes if it leads without one.
    new_origin: Option<Origin>,
    /// The last entry other than a barrier at the time when this node started.
    started_after: Index,
    confirmed: VecDeque<NodeId>,
    /// The peers about which the members were asked in the last interval.
    asked: Vec<(NodeId, Time)>,
    /// The first and the last time at which a recovered copy has found this node without a leader.
    copy_calls: Option<(Time, Time)>,
    /// The last refused peer of another cluster: its address, its cluster and the time.
    foreign_call: Option<(String, ClusterId, Time)>,
}

impl ClusterAdmission {
    /// Starts from the stored identity. With `founds`, a sole member creates an identity at once.
    pub fn new(files: &ClusterFiles, founds: bool, node: NodeStatus<'_>) -> Self {
        let id = node.config.id();
        let members = node.consensus.configuration();
        let moved = files.moves.apply(members);
        if let Some(text) =
            identity_warning(id, &node.config.consensus.address, moved.as_ref().unwrap_or(members))
        {
            log::warn!("{text}");
        }
        let new_origin = match members.servers.as_slice() {
            [only] if only.id == id && founds => Origin::Founded,
            [only] if only.id == id => Origin::Bootstrapped,
            _ => Origin::Assigned,
        };
        let started_after = node.consensus.last_before_barriers();
        Self {
            identity: files.identity.clone(),
            new_origin: Some(new_origin),
            started_after,
            ..Self::default()
        }
    }

    pub fn identity(&self) -> Option<&ClusterIdentity> {
        self.identity.as_ref()
    }

    pub fn relation(&self, theirs: Option<&ClusterIdentity>, id: NodeId, node: NodeStatus<'_>) -> Relation {
        ClusterIdentity::relation((self.identity(), node.config.id()), (theirs, id))
    }

    /// Whether the peer's identity shows that it belongs to this cluster, before or after a recovery.
    pub fn is_related(&self, theirs: Option<&ClusterIdentity>, id: NodeId, node: NodeStatus<'_>) -> bool {
        match self.relation(theirs, id, node) {
            Relation::Same | Relation::Successor | Relation::Predecessor => true,
            Relation::Foreign | Relation::Unknown => false,
        }
    }

    /// The evidence that this node has founded a cluster at the address of another one's member, as after the loss of its
    /// disk. A restore or a recovery does that on purpose.
    pub fn former_cluster(&self, consensus: &Consensus, now: Time) -> Option<String> {
        let (address, cluster, at) = self.foreign_call.as_ref()?;
        let is_alone = consensus.configuration().servers.len() == 1 && !self.identity()?.replaces_another();
        (is_alone && now.since(*at) < CALL_MEMORY).then(|| {
            format!(
                "{address} of cluster {cluster} takes it for a member. If it has lost its data, stop it, move its \
                 directory away, and start it with the option peers"
            )
        })
    }

    /// Whether messages of peers can no longer change the identity.
    pub fn is_bound(&self) -> bool {
        self.identity().is_some_and(ClusterIdentity::is_binding)
    }

    pub fn handle_event(&mut self, event: IdentityEvent, node: NodeStatus<'_>) -> Option<ClusterIdentity> {
        match event {
            IdentityEvent::Confirmed(peer) => {
                if !self.confirmed.contains(&peer) {
                    self.confirmed.push_front(peer);
                    self.confirmed.truncate(ASKED_MAX);
                }
                None
            }
            // The report of this node itself may be out of date.
            IdentityEvent::Reported(_) if node.replica.is_leading() => None,
            IdentityEvent::Reported(theirs) => {
                let is_free = !self.is_bound() || node.consensus.last_index() == Index(0);
                (is_free || self.relation(Some(&theirs), NodeId(0), node) == Relation::Successor)
                    .then_some(theirs)
            }
        }
    }

    /// A new identity, if this node leads a cluster without one. A follower that had one would have sent it by now.
    pub fn make(&self, node: NodeStatus<'_>) -> Option<ClusterIdentity> {
        if self.identity.is_some() {
            return None;
        }
        let origin = self.new_origin?;
        let has_history = || match origin {
            // A start alone founds no cluster: the directory may be emptied, or an old copy that the C library wrote.
            Origin::Bootstrapped if !node.consensus.has_former_cluster() => {
                node.consensus.last_before_barriers() > self.started_after
            }
            _ => node.consensus.last_index() > Index(1),
        };
        let is_due = origin == Origin::Founded || (node.replica.is_ready() && has_history());
        is_due.then(|| ClusterIdentity::new(ClusterId(node.config.run()), origin))
    }

    /// A leader's identity with the nodes that were added after a recovery, so that they may replace their
    /// earlier identity.
    pub fn include_members(&self, node: NodeStatus<'_>) -> Option<ClusterIdentity> {
        if !node.replica.is_leading() {
            return None;
        }
        let own = self.identity()?;
        let members = node.consensus.configuration().servers.iter().map(|server| server.id);
        own.including(members.filter(|id| *id != node.config.id()))
    }

    /// Checks the identity with which a peer connects.
    ///
    /// # Errors
    /// The peer is refused; the text is for the log.
    pub fn admit(
        &mut self,
        (id, address): (NodeId, &str),
        theirs: Option<&ClusterIdentity>,
        node: NodeStatus<'_>,
        outbox: &mut Outbox,
    ) -> Result<Option<ClusterIdentity>, String> {
        if node.consensus.has_disposable_log() && !self.is_related(theirs, id, node) {
            return Ok(None);
        }
        let successor = self.check_identity((id, address), theirs, node, outbox)?;
        // A cluster that began on the C library has no identity that binds, or none at all. Any other recovered one may
        // then be its successor.
        let is_recovered = successor.is_some()
            || theirs.is_some_and(|it| {
                it.origin == Origin::Recovered && self.relation(theirs, id, node) == Relation::Unknown
            });
        let listed = node.consensus.configuration().get(id);
        let is_elsewhere = listed.is_some_and(|it| node.consensus.address_of(it) != address);
        // With the copy's identity this node would refuse its own leader, and then follow the higher term.
        if is_recovered && is_elsewhere && !self.has_copy_waited(node) {
            return Err(format!(
                "node {id} at {address} is a recovered copy, and this cluster may still have a leader"
            ));
        }
        Ok(successor)
    }

    /// Applies the table in the module's description. Returns the peer's identity if it replaces this node's.
    fn check_identity(
        &mut self,
        (id, address): (NodeId, &str),
        theirs: Option<&ClusterIdentity>,
        node: NodeStatus<'_>,
        outbox: &mut Outbox,
    ) -> Result<Option<ClusterIdentity>, String> {
        let Some(own) = self.identity() else { return Ok(None) };
        let cluster = own.id;
        let members = node.consensus.configuration();
        let is_stranger =
            !members.servers.is_empty() && members.get(id).is_none() && !self.confirmed.contains(&id);
        match PeerAdmission::of((own, node.config.id()), (theirs, id), node.consensus.is_only_voter()) {
            PeerAdmission::Never => {
                let other = theirs.map_or(cluster, |theirs| theirs.id);
                self.foreign_call = Some((address.to_owned(), other, node.now));
                Err(format!(
                    "node {id} at {address} belongs to another cluster: to {other}, and this node to {cluster}"
                ))
            }
            PeerAdmission::IfMember if is_stranger => {
                self.ask_members_about(id, node, outbox);
                Err(format!(
                    "node {id} at {address} is no member of cluster {cluster} and does not have its identity: it belongs to \
                     another cluster, or was removed"
                ))
            }
            PeerAdmission::Always | PeerAdmission::IfMember => {
                let is_successor = self.relation(theirs, id, node) == Relation::Successor;
                Ok(if is_successor { theirs.cloned() } else { None })
            }
        }
    }

    /// Records a connection attempt by a recovered copy. Returns whether this node has been without a leader
    /// for longer than a restart or an election explains.
    fn has_copy_waited(&mut self, node: NodeStatus<'_>) -> bool {
        let now = node.now;
        let wait = COPY_WAIT_TIMEOUTS * node.config.consensus.election_timeout;
        let recent = self.copy_calls.filter(|(_, last)| now.since(*last) < CALL_MEMORY);
        let first = recent.map_or(now, |(first, _)| first);
        self.copy_calls = node.consensus.active_leader().is_none().then_some((first, now));
        self.copy_calls.is_some() && now.since(first) >= wait
    }

    /// Learns from a message that consensus has just handled, while the identity is not bound. `acknowledges`: the
    /// message confirms entries.
    pub fn learn(
        &mut self,
        (from, theirs): (NodeId, Option<&ClusterIdentity>),
        acknowledges: bool,
        consensus: &Consensus,
    ) -> Option<ClusterIdentity> {
        let follows = consensus.leader() == Some(from);
        if follows {
            self.new_origin = self.new_origin.map(|_| Origin::Assigned);
        }
        let theirs = theirs?;
        let is_better = self.identity.is_none() || theirs.is_binding();
        // The leader of another cluster may send heartbeats to the address of an empty node, but no entry fits.
        let from_leader = follows && consensus.last_index() > Index(0);
        let from_follower = acknowledges
            && is_better
            && consensus.is_leader()
            && consensus.configuration().get(from).is_some();
        ((from_leader || from_follower) && self.identity() != Some(theirs)).then(|| theirs.clone())
    }

    /// Adopts this identity. Returns whether the node had another one, or none.
    pub fn adopt(&mut self, identity: ClusterIdentity, outbox: &mut Outbox) -> bool {
        if self.identity() == Some(&identity) {
            return false;
        }
        if self.identity().is_none_or(|before| before.id != identity.id) {
            log::info!("this node belongs to cluster {} ({})", identity.id, identity.origin.name());
        }
        outbox.push(Effect::Identity(IdentityEffect::Changed(identity.clone())));
        self.identity = Some(identity);
        true
    }

    fn ask_members_about(&mut self, peer: NodeId, node: NodeStatus<'_>, outbox: &mut Outbox) {
        // A leader has the newest configuration, so it need not ask.
        if node.replica.is_leading() {
            return;
        }
        self.asked.retain(|(_, at)| node.now.since(*at) < ASK_INTERVAL);
        if self.asked.len() >= ASKED_MAX || self.asked.iter().any(|(id, _)| *id == peer) {
            return;
        }
        self.asked.push((peer, node.now));
        let own = node.config.id();
        let mut servers = node.consensus.configuration().servers.clone();
        servers.retain(|server| server.id != own);
        servers.sort_by_key(|server| server.role != Role::Voter);
        servers.truncate(ASKED_MAX);
        outbox.push(Effect::Identity(IdentityEffect::Confirm { peer, own, servers }));
    }
}
