//! Connections that other servers opened: admits them, and decodes their bytes into messages for consensus.
//!
//! This node writes on such a connection only to accept an offer of extensions. Its messages leave on its own
//! connections, to the address that the other server sent when it connected. Several connections of one server are
//! served side by side.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::admission::{ClusterAdmission, ClusterFiles, IdentityEvent};
use super::impostors::Impostors;
use crate::base::limits::{ADDRESS_BYTES_MAX, PEER_INBOUND_PER_ID_MAX, STRANGER_INBOUND_MAX};
use crate::base::{NodeId, Term, Time};
use crate::codec::identity::{ClusterIdentity, Relation};
use crate::codec::membership::Configuration;
use crate::codec::peer::{Incoming, Message, PeerReader, TakesParts};
use crate::consensus::SeededBug;
use crate::engine::ConnectionId;
use crate::node::effect::{Effect, Outbox};
use crate::node::logged::Logged;
use crate::node::stats::MessageCounts;
use crate::node::status::NodeStatus;

/// The inbound connections from other servers.
#[derive(Debug, Default)]
pub(in crate::node) struct Peers {
    /// Each of these connections began as a client's.
    inbound: BTreeMap<ConnectionId, Inbound>,
    impostors: Impostors,
    admission: ClusterAdmission,
    /// Message counts, kept only for members, since any client may claim any id.
    received: BTreeMap<NodeId, MessageCounts>,
    logged: Logged,
}

/// What a server claims about itself when it connects.
pub(in crate::node) struct Opening {
    pub id: NodeId,
    pub address: Vec<u8>,
    pub identity: Option<Box<ClusterIdentity>>,
    /// The node that the server has dialed. C nodes and releases before 7 do not say it.
    pub receiver: Option<NodeId>,
    /// The server offers this library's extensions.
    pub has_offer: bool,
    pub takes_parts: TakesParts,
}

/// What has arrived on a connection.
pub(in crate::node) enum Received {
    Whole(Incoming),
    /// A long append of this term is still arriving, and the leader's heartbeats wait behind it. Reported once per
    /// heartbeat interval.
    PartOfAppend(Term),
}

/// A connection that another server opened.
#[derive(Debug)]
struct Inbound {
    id: NodeId,
    address: Arc<str>,
    /// The identity of the server's cluster, if it has sent one.
    identity: Option<Box<ClusterIdentity>>,
    reader: PeerReader,
    /// The same server has opened a newer connection.
    superseded: bool,
    /// When the last bytes arrived.
    last_received: Time,
    /// When consensus last learnt of a message on this connection, or of a part of one.
    last_reported: Time,
}

impl Peers {
    pub fn contains(&self, conn: ConnectionId) -> bool {
        self.inbound.contains_key(&conn)
    }

    /// The server of each connection.
    pub fn ids(&self) -> impl Iterator<Item = NodeId> {
        self.inbound.values().map(|inbound| inbound.id)
    }

    /// When the last bytes arrived on an open connection of this server.
    pub fn last_received(&self, id: NodeId) -> Option<Time> {
        self.inbound.values().filter(|it| it.id == id).map(|it| it.last_received).max()
    }

    pub fn received(&self) -> &BTreeMap<NodeId, MessageCounts> {
        &self.received
    }

    pub fn cluster_identity(&self) -> Option<&ClusterIdentity> {
        self.admission.identity()
    }

    pub fn former_cluster(&self, consensus: &crate::consensus::Consensus, now: Time) -> Option<String> {
        self.admission.former_cluster(consensus, now)
    }

    pub fn set_cluster_files(&mut self, files: &ClusterFiles, founds: bool, node: NodeStatus<'_>) {
        self.admission = ClusterAdmission::new(files, founds, node);
    }

    /// The client on this connection has identified itself as a server. Returns whether the server is accepted; others
    /// may be closed for it, but not the `spared` connection.
    pub fn handle_opened(
        &mut self,
        conn: ConnectionId,
        opening: Opening,
        spared: Option<ConnectionId>,
        node: NodeStatus<'_>,
        outbox: &mut Outbox,
    ) -> bool {
        let Opening { id, address, identity, receiver, has_offer, takes_parts } = opening;
        let own = node.config.id();
        let receiver = if node.consensus.has_bug(SeededBug::UncheckedReceiver) { None } else { receiver };
        // Admission comes first: its reasons for a refusal say more.
        let admitted =
            self.admit(id, address, identity.as_deref(), node, outbox).and_then(|address| match receiver {
                Some(meant) if meant != own => {
                    Err(format!("node {id} has dialed node {meant}, but that address leads to node {own}"))
                }
                _ => Ok(address),
            });
        let address = match admitted {
            Ok(address) => address,
            Err(text) => {
                self.logged.warn(&format!("connection of a server closed: {text}"), node.now);
                outbox.push(Effect::Close { conn });
                return false;
            }
        };
        log::debug!("node {id} at {address} connected");
        self.inbound.values_mut().filter(|other| other.id == id).for_each(|other| other.superseded = true);
        let inbound = Inbound {
            id,
            address: address.into(),
            identity,
            reader: if has_offer { PeerReader::with_deltas() } else { PeerReader::new() },
            superseded: false,
            last_received: node.now,
            last_reported: node.now,
        };
        self.inbound.insert(conn, inbound);
        if has_offer {
            outbox.push(Effect::AcceptOffer { conn, with_parts: takes_parts != TakesParts::Never });
        }
        self.limit_inbound(id, spared, node, outbox);
        true
    }

    /// Checks what a server claims about itself, and returns its address.
    ///
    /// # Errors
    /// The server is refused; the text is for the log.
    pub fn admit(
        &mut self,
        id: NodeId,
        address: Vec<u8>,
        identity: Option<&ClusterIdentity>,
        node: NodeStatus<'_>,
        outbox: &mut Outbox,
    ) -> Result<String, String> {
        let own = node.config.id();
        if id.0 == 0 || id == own {
            return Err(format!(
                "expected an id that is neither 0 nor this server's own {own}, found {id}: does it belong \
                 to another cluster, or does it have the wrong id?"
            ));
        }
        if address.len() > ADDRESS_BYTES_MAX {
            let found = address.len();
            return Err(format!("expected an address of at most {ADDRESS_BYTES_MAX} bytes, found {found}"));
        }
        let address = String::from_utf8(address)
            .map_err(|error| format!("expected a UTF-8 address, found {:?}", error.as_bytes()))?;
        self.check_claim(id, &address, node)?;
        if let Some(successor) = self.admission.admit((id, &address), identity, node, outbox)? {
            self.adopt(successor, node, outbox);
        }
        Ok(address)
    }

    fn check_claim(&mut self, id: NodeId, address: &str, node: NodeStatus<'_>) -> Result<(), String> {
        let is_active_at = |listed: &str| {
            let recent = 2 * node.config.consensus.election_timeout;
            let mut own = self.inbound.values().filter(|it| it.id == id && *it.address == *listed);
            own.any(|it| node.now.since(it.last_received) < recent)
        };
        self.impostors.check_claim((id, address), node.consensus.configuration(), is_active_at, node.now)
    }

    /// Closes connections of servers above the limits, after `id` has opened one. Silent ones go first:
    /// members send something all the time, and clients that only occupy a connection do not. The `spared`
    /// connection carries a snapshot, and may be silent because it waits for the disk.
    fn limit_inbound(
        &mut self,
        id: NodeId,
        spared: Option<ConnectionId>,
        node: NodeStatus<'_>,
        outbox: &mut Outbox,
    ) {
        loop {
            let crowd_of = |wanted: &dyn Fn(NodeId) -> bool| -> Vec<(Time, ConnectionId)> {
                let found = self.inbound.iter().filter(|(_, other)| wanted(other.id));
                found.map(|(conn, other)| (other.last_received, *conn)).collect()
            };
            let same = crowd_of(&|other| other == id);
            let strangers = crowd_of(&|other| node.consensus.configuration().get(other).is_none());
            let crowd = if same.len() > PEER_INBOUND_PER_ID_MAX {
                same
            } else if strangers.len() > STRANGER_INBOUND_MAX {
                strangers
            } else {
                return;
            };
            let silent = crowd.into_iter().filter(|(_, conn)| Some(*conn) != spared).min();
            let Some((_, conn)) = silent else { return };
            if let Some(Inbound { id, address, .. }) = self.inbound.remove(&conn) {
                let text =
                    format!("a silent connection of node {id} at {address} closed: there are too many");
                self.logged.warn(&text, node.now);
            }
            outbox.push(Effect::Close { conn });
        }
    }

    /// The server sent bytes; [`Self::poll_received`] returns what they mean.
    pub fn handle_bytes(&mut self, conn: ConnectionId, bytes: &[u8], node: NodeStatus<'_>) {
        let Some(inbound) = self.inbound.get_mut(&conn) else { return };
        inbound.reader.push(bytes);
        inbound.last_received = node.now;
        let id = inbound.id;
        if let Some(counts) = self.counts_of(id, node) {
            counts.bytes = counts.bytes.saturating_add(bytes.len() as u64);
        }
    }

    fn counts_of(&mut self, id: NodeId, node: NodeStatus<'_>) -> Option<&mut MessageCounts> {
        node.consensus.configuration().get(id).map(|_| self.received.entry(id).or_default())
    }

    /// The next thing that has arrived on the connection, with the id and address of its sender.
    pub fn poll_received(
        &mut self,
        conn: ConnectionId,
        node: NodeStatus<'_>,
        outbox: &mut Outbox,
    ) -> Option<(NodeId, Arc<str>, Received)> {
        loop {
            let inbound = self.inbound.get_mut(&conn)?;
            let received = match inbound.reader.next_incoming() {
                Ok(Some(incoming)) => Received::Whole(incoming),
                Ok(None) if node.now.since(inbound.last_reported) < node.config.consensus.heartbeat => {
                    return None;
                }
                Ok(None) => Received::PartOfAppend(inbound.reader.arriving_term()?),
                Err(error) => {
                    self.close(conn, &error.to_string(), outbox, node.now);
                    return None;
                }
            };
            inbound.last_reported = node.now;
            let id = inbound.id;
            let address = Arc::clone(&inbound.address);
            let superseded = inbound.superseded;
            // The real member may have connected after the server that uses its id.
            match (&received, self.check_claim(id, &address, node)) {
                (Received::PartOfAppend(_), Err(_)) => return None,
                (Received::Whole(Incoming::Message(_)), Err(text)) => {
                    self.close(conn, &text, outbox, node.now);
                    return None;
                }
                (Received::Whole(Incoming::Message(message)), Ok(())) => {
                    if superseded && is_refused_like_success(message, node.consensus.term()) {
                        continue;
                    }
                    if let Some(counts) = self.counts_of(id, node) {
                        counts.messages += 1;
                    }
                }
                _ => {}
            }
            return Some((id, address, received));
        }
    }

    /// Closes a connection with invalid bytes or a wrong id. Nothing else is affected: the other server opens
    /// a new one.
    pub fn close(&mut self, conn: ConnectionId, error: &str, outbox: &mut Outbox, now: Time) {
        if let Some(Inbound { id, address, .. }) = self.inbound.remove(&conn) {
            let text = format!("connection of node {id} at {address} closed: {error}");
            self.logged.warn(&text, now);
            outbox.push(Effect::Close { conn });
        }
    }

    /// A connection has ended. Returns its server, if it was a peer's.
    pub fn handle_gone(&mut self, conn: ConnectionId) -> Option<NodeId> {
        self.inbound.remove(&conn).map(|inbound| inbound.id)
    }

    /// The configuration has changed: forgets the state of removed members.
    pub fn forget_removed(&mut self, members: &Configuration) {
        self.impostors.forget_removed(members);
        self.received.retain(|id, _| members.get(*id).is_some());
    }

    /// A leader's snapshot is installed. It may skip entries that removed members and added them again.
    pub fn handle_restored(&mut self) {
        self.impostors = Impostors::default();
    }

    pub fn handle_identity_event(&mut self, event: IdentityEvent, node: NodeStatus<'_>, outbox: &mut Outbox) {
        if let Some(reported) = self.admission.handle_event(event, node) {
            self.adopt(reported, node, outbox);
        }
    }

    /// Makes the cluster's identity when that is due, and keeps its list of members current.
    pub fn update_identity(&mut self, node: NodeStatus<'_>, outbox: &mut Outbox) {
        if let Some(made) = self.admission.make(node) {
            self.adopt(made, node, outbox);
        }
        if let Some(wider) = self.admission.include_members(node) {
            self.adopt(wider, node, outbox);
        }
    }

    /// Consensus has just handled a message of this connection. `acknowledges`: the message confirms entries.
    pub fn learn_identity(
        &mut self,
        conn: ConnectionId,
        acknowledges: bool,
        node: NodeStatus<'_>,
        outbox: &mut Outbox,
    ) {
        if !self.admission.is_bound()
            && let Some(Inbound { id, identity, .. }) = self.inbound.get(&conn)
            && let Some(theirs) =
                self.admission.learn((*id, identity.as_deref()), acknowledges, node.consensus)
        {
            self.adopt(theirs, node, outbox);
        }
    }

    /// If a node of this node's cluster is connected, closes the connections of all others, and returns true. Those were
    /// admitted only because the log was disposable.
    pub fn prefer_own_cluster(&mut self, node: NodeStatus<'_>, outbox: &mut Outbox) -> bool {
        let is_related = |it: &Inbound| self.admission.is_related(it.identity.as_deref(), it.id, node);
        if !self.inbound.values().any(is_related) {
            return false;
        }
        let others = self.inbound.iter().filter(|(_, inbound)| !is_related(inbound));
        for conn in others.map(|(conn, _)| *conn).collect::<Vec<_>>() {
            self.close(conn, "it does not have this cluster's identity", outbox, node.now);
        }
        true
    }

    /// The log is erased, so this node is free to join any cluster.
    pub fn unbind_identity(&mut self, node: NodeStatus<'_>, outbox: &mut Outbox) {
        if let Some(unbound) = self.admission.identity().map(ClusterIdentity::unbound) {
            self.adopt(unbound, node, outbox);
        }
    }

    /// Adopts this identity, and closes the connections of nodes that now belong to another cluster.
    fn adopt(&mut self, identity: ClusterIdentity, node: NodeStatus<'_>, outbox: &mut Outbox) {
        if !self.admission.adopt(identity, outbox) {
            return;
        }
        let is_foreign =
            |it: &Inbound| self.admission.relation(it.identity.as_deref(), it.id, node) == Relation::Foreign;
        let foreign = self.inbound.iter().filter(|(_, inbound)| is_foreign(inbound));
        for conn in foreign.map(|(conn, _)| *conn).collect::<Vec<_>>() {
            self.close(conn, "it belongs to another cluster", outbox, node.now);
        }
    }
}

/// Whether the reply would be a rejection of index 0, which a leader of this `term` mistakes for a success.
/// An unread message of an earlier term, on a replaced connection, may be from that leader.
fn is_refused_like_success(message: &Message, term: Term) -> bool {
    matches!(message, Message::AppendEntries(append) if append.prev_index.0 == 0 && append.term < term)
}
