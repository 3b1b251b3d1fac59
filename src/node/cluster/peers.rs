//! Connections that other servers opened: decodes their bytes into messages for consensus.
//!
//! This node writes on such a connection only to accept an offer of extensions. Its messages leave on its own
//! connections, to the address that the other server sent when it connected. Several connections of one server are
//! served side by side.

use std::sync::Arc;

use crate::base::limits::{ADDRESS_BYTES_MAX, PEER_INBOUND_PER_ID_MAX, STRANGER_INBOUND_MAX};
use crate::base::{Event, NodeId, Time};
use crate::codec::identity::ClusterIdentity;
use crate::codec::peer::{Incoming, Message, PeerReader};
use crate::consensus::Probed;
use crate::engine::ConnectionId;
use crate::node::core::Core;
use crate::node::effect::Effect;

/// A connection that another server opened.
#[derive(Debug)]
pub(in crate::node) struct Inbound {
    id: NodeId,
    address: Arc<str>,
    /// The identity of its cluster, if it has sent one.
    identity: Option<Box<ClusterIdentity>>,
    reader: PeerReader,
    /// The same server has opened a newer connection.
    superseded: bool,
    /// When the last bytes arrived.
    last_received: Time,
    /// When consensus last learnt of a message on this connection, or of a part of one.
    last_reported: Time,
}

impl Inbound {
    pub(in crate::node) fn id(&self) -> NodeId {
        self.id
    }

    pub(in crate::node) fn identity(&self) -> Option<&ClusterIdentity> {
        self.identity.as_deref()
    }

    /// Whether the connection claims this id and address.
    pub(in crate::node) fn is_of(&self, id: NodeId, address: &str) -> bool {
        self.id == id && *self.address == *address
    }

    /// When the last bytes arrived.
    pub(in crate::node) fn last_received(&self) -> Time {
        self.last_received
    }
}

impl Core {
    /// The client on this connection has identified itself as a server; `rest` are the bytes after that.
    pub(in crate::node) fn become_peer(
        &mut self,
        conn: ConnectionId,
        (id, address): (NodeId, Vec<u8>),
        identity: Option<Box<ClusterIdentity>>,
        has_offer: bool,
        rest: &[u8],
        now: Time,
    ) -> Result<(), String> {
        if id.0 == 0 || id == self.config.consensus.id {
            let own = self.config.consensus.id;
            return Err(format!(
                "an id that is neither 0 nor this server's own {own} expected, found {id}: does it belong \
                 to another cluster, or does it have the wrong id?"
            ));
        }
        if address.len() > ADDRESS_BYTES_MAX {
            let found = address.len();
            return Err(format!("an address of at most {ADDRESS_BYTES_MAX} bytes expected, found {found}"));
        }
        let address = String::from_utf8(address)
            .map_err(|error| format!("a UTF-8 address expected, found {:?}", error.as_bytes()))?;
        self.check_claim(id, &address, now)?;
        self.admit((id, &address), identity.as_deref(), now)?;
        log::debug!("node {id} at {address} connected");
        self.inbound.values_mut().filter(|other| other.id == id).for_each(|other| other.superseded = true);
        let reader = if has_offer { PeerReader::with_deltas() } else { PeerReader::new() };
        let inbound = Inbound {
            id,
            address: address.into(),
            identity,
            reader,
            superseded: false,
            last_received: now,
            last_reported: now,
        };
        self.inbound.insert(conn, inbound);
        self.effects.extend(has_offer.then_some(Effect::AcceptOffer { conn }));
        self.limit_inbound(id, now);
        self.recorder.note(now, Event::PeerConnected, [id.0, 0]);
        self.consensus.handle_peer_connected(id);
        self.effects.push_back(Effect::PeerConnected { id });
        self.handle_peer_bytes(conn, rest, now);
        Ok(())
    }

    /// Whether this server is a member of the cluster, as far as this node knows.
    #[must_use]
    pub fn is_member(&self, id: NodeId) -> bool {
        self.consensus.configuration().get(id).is_some()
    }

    /// Closes connections of servers above the limits, after `id` has opened one. Silent ones go first:
    /// members send something all the time, and clients that only take up room do not.
    fn limit_inbound(&mut self, id: NodeId, now: Time) {
        loop {
            let crowd_of = |wanted: &dyn Fn(NodeId) -> bool| -> Vec<(Time, ConnectionId)> {
                let found = self.inbound.iter().filter(|(_, other)| wanted(other.id));
                found.map(|(conn, other)| (other.last_received, *conn)).collect()
            };
            let same = crowd_of(&|other| other == id);
            let strangers = crowd_of(&|other| !self.is_member(other));
            let crowd = match () {
                () if same.len() > PEER_INBOUND_PER_ID_MAX => same,
                () if strangers.len() > STRANGER_INBOUND_MAX => strangers,
                () => return,
            };
            // The connection of a snapshot may wait for the disk.
            let spared = self.intake_conn();
            let silent = crowd.into_iter().filter(|(_, conn)| Some(*conn) != spared).min();
            let Some((_, conn)) = silent else { return };
            if let Some(Inbound { id, address, .. }) = self.inbound.remove(&conn) {
                let text =
                    format!("a silent connection of node {id} at {address} closed: there are too many");
                self.logged.warn(&text, now);
            }
            self.effects.push_back(Effect::Close { conn });
        }
    }

    /// Another server sent bytes on this connection.
    pub(in crate::node) fn handle_peer_bytes(&mut self, conn: ConnectionId, bytes: &[u8], now: Time) {
        if let Some(inbound) = self.inbound.get_mut(&conn) {
            inbound.reader.push(bytes);
            inbound.last_received = now;
            let id = inbound.id;
            self.note_received(id, 0, bytes.len());
        }
        while let Some(inbound) = self.inbound.get_mut(&conn) {
            match inbound.reader.next_incoming() {
                Ok(Some(incoming)) => {
                    inbound.last_reported = now;
                    let (id, address) = (inbound.id, Arc::clone(&inbound.address));
                    // The real member may have connected after the server that uses its id.
                    if let (Incoming::Message(_), Err(text)) =
                        (&incoming, self.check_claim(id, &address, now))
                    {
                        return self.close_inbound(conn, &text, now);
                    }
                    let superseded = self.inbound.get(&conn).is_some_and(|inbound| inbound.superseded);
                    if superseded && self.is_refused_like_success(&incoming) {
                        continue;
                    }
                    self.handle_incoming(conn, (id, &address), incoming, now);
                }
                Ok(None) => return self.report_arriving(conn, now),
                Err(error) => return self.close_inbound(conn, &error.to_string(), now),
            }
        }
    }

    /// Tells consensus once per heartbeat interval that a long append is arriving: the leader's heartbeats wait behind
    /// it.
    fn report_arriving(&mut self, conn: ConnectionId, now: Time) {
        let heartbeat = self.config.consensus.heartbeat;
        if let Some(inbound) = self.inbound.get_mut(&conn)
            && let Some(term) = inbound.reader.arriving_term()
            && now.since(inbound.last_reported) >= heartbeat
        {
            inbound.last_reported = now;
            let (id, address) = (inbound.id, Arc::clone(&inbound.address));
            if self.check_claim(id, &address, now).is_ok() {
                self.consensus.handle_append_arriving(id, &address, term, now);
            }
        }
    }

    /// Whether the reply would be a rejection of index 0, which a leader of this term takes for a success. An
    /// unread message of an earlier term, on a replaced connection, may be from that leader.
    fn is_refused_like_success(&self, incoming: &Incoming) -> bool {
        let Incoming::Message(Message::AppendEntries(append)) = incoming else { return false };
        append.prev_index.0 == 0 && append.term < self.consensus.term()
    }

    /// A peer could not be reached; the reason is kept for the log.
    pub fn handle_unreachable(&mut self, id: NodeId, text: &str, now: Time) {
        self.leader_monitor.handle_unreachable(id, text, now);
    }

    /// A connection has ended. If it was the leader's, the leader may be dead.
    pub(in crate::node) fn forget_inbound(&mut self, conn: ConnectionId, now: Time) {
        if let Some(inbound) = self.inbound.remove(&conn) {
            self.consensus.handle_peer_closed(inbound.id, now);
        }
    }

    pub(in crate::node) fn probe_leader(&mut self, probe: u64, id: NodeId, address: String) {
        let patience = self.config.consensus.election_timeout;
        self.effects.push_back(Effect::ProbeLeader { probe, id, address, patience });
    }

    /// The probe of the leader with this number has ended.
    pub fn handle_probed(&mut self, probe: u64, found: Probed, now: Time) {
        self.consensus.handle_probed(probe, found, now);
        self.run_until_idle(now);
    }

    /// The node is about to stop. A leader frees its followers from their promises, and a follower asks to be freed.
    pub fn handle_stop(&mut self, now: Time) {
        self.consensus.handle_stop(now);
        self.run_until_idle(now);
    }

    /// The time before which a stop must not end: this node has promised its leader not to vote until then.
    #[must_use]
    pub fn promised_until(&self) -> Time {
        self.consensus.promised_until()
    }

    fn handle_incoming(
        &mut self,
        conn: ConnectionId,
        (from, address): (NodeId, &str),
        incoming: Incoming,
        now: Time,
    ) {
        self.leader_monitor.handle_received(from, now);
        self.note_received(from, u64::from(matches!(incoming, Incoming::Message(_))), 0);
        match incoming {
            Incoming::Message(Message::InstallSnapshot(head)) => {
                self.handle_snapshot_head(conn, (from, address), head, now);
            }
            Incoming::Message(message) if self.has_no_room_for(&message) => {}
            Incoming::Message(message) => {
                let acknowledges = matches!(message, Message::AppendResult(result) if result.rejected == 0);
                self.consensus.handle_peer(from, address, message, now);
                self.learn_identity(conn, from, acknowledges, now);
            }
            Incoming::SnapshotBytes(bytes) => self.handle_snapshot_bytes(conn, bytes, now),
            Incoming::SnapshotEnd => self.handle_snapshot_end(conn),
        }
    }

    /// Closes a connection with invalid bytes or a wrong id. Nothing else is affected: the other server opens
    /// a new one.
    pub(in crate::node) fn close_inbound(&mut self, conn: ConnectionId, error: &str, now: Time) {
        if let Some(Inbound { id, address, .. }) = self.inbound.remove(&conn) {
            let text = format!("connection of node {id} at {address} closed: {error}");
            self.logged.warn(&text, now);
            self.effects.push_back(Effect::Close { conn });
        }
    }
}
