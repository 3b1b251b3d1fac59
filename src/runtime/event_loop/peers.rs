//! Connections to peers: passes consensus messages on, and handles the results of dialing.

use std::os::fd::OwnedFd;
use std::time::Duration;

use super::{EventLoop, Message};
use crate::base::{NodeId, Time};
use crate::codec::peer;
use crate::consensus::Probed;
use crate::engine::ConnectionId;
use crate::runtime::peers::Wanted;
use crate::runtime::peers::channel::EncodedMessage;

impl EventLoop {
    /// Queues a message; it is sent after all effects are carried out.
    pub(super) fn send_peer(&mut self, to: NodeId, address: &str, message: &peer::Message, now: Time) {
        if matches!(message, peer::Message::AppendResult(result) if result.rejected > 0) {
            self.single_writer.handle_probe();
        }
        match EncodedMessage::encode(message) {
            Ok(outgoing) => self.peers.send(to, address, outgoing),
            Err(error) => {
                log::error!("a message to node {to} cannot be sent: {error}");
                self.core.handle_send_failed(to, now);
            }
        }
    }

    /// Answers a peer's offer of extensions.
    pub(super) fn accept_offer(&mut self, conn: ConnectionId, with_parts: bool) {
        if let Some(connection) = self.sockets.connections.get_mut(&conn) {
            // A new socket's buffer always takes one byte. Without the byte, the peer sends what the C
            // library would.
            let answer = peer::OfferAnswer { takes_deltas: true, takes_parts: with_parts };
            let _outcome = connection.write(&answer.encode());
        }
    }

    /// An attempt to connect to a peer has ended.
    pub(super) fn handle_dialed(
        &mut self,
        (to, attempt): (NodeId, u64),
        result: Result<OwnedFd, String>,
        now: Time,
    ) {
        let place = self.sockets.next_id_and_token(&self.peers);
        let refused = result.is_err();
        if let Err(text) = &result {
            self.core.handle_unreachable(to, text, now);
        }
        self.peers.handle_dialed((to, attempt), result, place, &self.registry, now);
        if refused && !self.core.is_member(to) {
            self.peers.give_up(to);
        }
    }

    /// Asks the leader on another thread whether it leads.
    pub(super) fn probe_leader(
        &mut self,
        probe: u64,
        leader: (NodeId, String),
        timeout: Duration,
        now: Time,
    ) {
        let handle = self.handle.clone();
        let report = move |found| handle.deliver(Message::Probed { probe, found });
        if let Err(error) = self.describe.probe_leader(leader, timeout, report) {
            log::debug!("the leader cannot be probed: {error}");
            self.core.handle_probed(probe, Probed::Unknown, now);
        }
    }

    /// Dials peers and writes to their sockets. Returns whether more was done than writing.
    pub(super) fn serve_peers(&mut self, now: Time) -> bool {
        let mut done = false;
        while let Some(wanted) = self.peers.poll(&self.registry, now) {
            done = true;
            match wanted {
                Wanted::Dial { to, attempt, address } => {
                    let handle = self.handle.clone();
                    let report = move |result| handle.deliver(Message::Dialed { to, attempt, result });
                    let member = self.core.is_member(to);
                    if let Err(error) = self.dials.start((to, address), member, report) {
                        let place = self.sockets.next_id_and_token(&self.peers);
                        let result = Err(format!("no thread to connect: {error}"));
                        self.peers.handle_dialed((to, attempt), result, place, &self.registry, now);
                    }
                }
                Wanted::Lost { to } => self.core.handle_send_failed(to, now),
            }
        }
        done
    }
}
