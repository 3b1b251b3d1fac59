//! Nodes before raft 0.17.1, known by the short form of their answers. Their acknowledgements count only
//! after a handshake.
//!
//! Such a node acknowledges a write of an earlier leader to the present leader, with the new term. That would
//! count for entries that the node does not have. So its acknowledgements do not count until it has accepted
//! an append of this term. Afterwards they are right: what it wrote for earlier leaders is cut off by then,
//! and a write that was cut off is never acknowledged.
//!
//! The handshake: a label, the append, another label, in one row. When both labels are answered and the
//! append was not refused in between, it was accepted. The acknowledgements that did not count come again
//! with the next heartbeat.
//!
//! The same holds for a node that was sent partial appends, and then answers as a C node (`partial_appends`).

use super::adapter::Consensus;
use super::inbound::LABELS_FROM;
use super::outbound::OutboundMessage;
use super::peer_progress::LeaderState;
use crate::base::{Index, NodeId, Time};
use crate::codec::peer::{AppendResult, Message};

/// Heartbeats after which a handshake without answers is sent again.
const LOST_AFTER: u32 = 3;

/// The state of the handshake: whether the peer has accepted an append of this term.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) enum Handshake {
    #[default]
    None,
    /// These two labels were sent around an append.
    Sent { first: u64, second: u64, first_answered: bool, since: Time },
    /// Both labels were answered, and the append was accepted.
    Passed,
}

impl Consensus {
    /// Node `id` has connected. Its handshake on another connection does not count for this one.
    pub fn handle_peer_connected(&mut self, id: NodeId) {
        let Some(raw) = self.raw.as_ref().filter(|raw| raw.raft.prs().get(id.0).is_some()) else { return };
        let term = raw.raft.term;
        if let Some(leadership) = self.leadership.as_mut().filter(|leadership| leadership.term.0 == term) {
            leadership.peer(id).handshake = Handshake::None;
        }
        // It may have been unreachable when its snapshot failed.
        self.end_pauses(|peer, pause| peer == id && !pause.unreadable);
    }

    /// Records the form in which a peer answers. Returns whether its acknowledgements do not count yet.
    pub(super) fn is_unverified(&mut self, from: NodeId, result: &AppendResult) -> bool {
        if result.features.is_some() {
            self.short_peers.remove(&from);
        } else {
            self.short_peers.insert(from);
        }
        !result.is_exact()
            && self.needs_handshake(from)
            && self.leadership.as_mut().is_none_or(|it| it.peer(from).handshake != Handshake::Passed)
    }

    /// Whether acknowledgements of this peer need a handshake, passed or not.
    pub(super) fn needs_handshake(&self, id: NodeId) -> bool {
        let changed = |it: &LeaderState| it.got_partial.contains(&id) && !it.takes_partial(id);
        self.short_peers.contains(&id) || self.leadership.as_ref().is_some_and(changed)
    }

    /// An append for `to`, with a handshake around it if it needs one.
    pub(super) fn with_handshake(
        &mut self,
        to: NodeId,
        append: Message,
        outgoing: &mut Vec<OutboundMessage>,
    ) {
        let now = self.now;
        let lost = self.config.heartbeat * LOST_AFTER;
        // A label proves nothing: it is never accepted.
        let is_label = matches!(&append, Message::AppendEntries(it) if it.prev_index.0 >= LABELS_FROM);
        let needed = self.needs_handshake(to) && !is_label;
        let labels = self.leadership.as_mut().filter(|_| needed).and_then(|leadership| {
            match leadership.peer(to).handshake {
                Handshake::Sent { since, .. } if now.since(since) < lost => return None,
                Handshake::Passed => return None,
                Handshake::None | Handshake::Sent { .. } => {}
            }
            let (first, second) = (leadership.rounds.next_seq(), leadership.rounds.next_seq());
            leadership.peer(to).handshake =
                Handshake::Sent { first, second, first_answered: false, since: now };
            Some((first, second))
        });
        let label = |seq| self.label_of(seq).map(|message| OutboundMessage { to, message });
        let (before, after) = labels.map_or((None, None), |(first, second)| (label(first), label(second)));
        outgoing.extend(before);
        outgoing.push(OutboundMessage { to, message: append });
        outgoing.extend(after);
    }

    /// A peer has answered the label of this number.
    pub(super) fn advance_handshake(&mut self, from: NodeId, seq: u64, last_index: Index) {
        let Some(leadership) = &mut self.leadership else { return };
        let handshake = &mut leadership.peer(from).handshake;
        let Handshake::Sent { first, second, first_answered, .. } = handshake else { return };
        // A node that installs a snapshot drops appends, and reports an empty log.
        let has_log = last_index > Index(0);
        if seq == *first {
            *first_answered = has_log;
        } else if seq == *second {
            *handshake = if *first_answered && has_log { Handshake::Passed } else { Handshake::None };
        }
    }

    /// A peer has refused an append, or one to it is lost.
    pub(super) fn reset_handshake(&mut self, id: NodeId) {
        let peer = self.leadership.as_mut().and_then(|leadership| leadership.peers.get_mut(&id));
        if let Some(peer) = peer.filter(|peer| peer.handshake != Handshake::Passed) {
            peer.handshake = Handshake::None;
        }
    }
}
