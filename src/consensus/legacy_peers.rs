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
use crate::base::NodeId;
use crate::codec::peer::Message;

/// Heartbeats after which a handshake without answers is sent again.
const LOST_AFTER: u32 = 3;

impl Consensus {
    /// Node `id` has connected. Its handshake on another connection does not count for this one.
    pub fn handle_peer_connected(&mut self, id: NodeId) {
        if self.raw.as_ref().is_none_or(|raw| raw.raft.prs().get(id.0).is_none()) {
            return;
        }
        self.peers.handle_connected(id);
        // It may have been unreachable when its snapshot failed.
        self.end_pauses(|peer, pause| peer == id && !pause.unreadable);
    }

    /// An append for `to`, with a handshake around it if it needs one.
    pub(super) fn with_handshake(
        &mut self,
        to: NodeId,
        append: Message,
        outgoing: &mut Vec<OutboundMessage>,
    ) {
        let (now, lost) = (self.now, self.config.heartbeat * LOST_AFTER);
        // A label proves nothing: it is never accepted.
        let is_label = matches!(&append, Message::AppendEntries(it) if it.prev_index.0 >= LABELS_FROM);
        let leadership = self.leadership.as_mut().filter(|_| !is_label);
        let labels =
            leadership.and_then(|it| self.peers.begin_handshake(to, now, lost, || it.rounds.next_seq()));
        let label = |seq| self.label_of(seq).map(|message| OutboundMessage { to, message });
        let (before, after) = labels.map_or((None, None), |(first, second)| (label(first), label(second)));
        outgoing.extend(before);
        outgoing.push(OutboundMessage { to, message: append });
        outgoing.extend(after);
    }
}
