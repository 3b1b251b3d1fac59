//! What a leader has learnt about each peer's library, and so whether its acknowledgements count, and what it
//! has promised.
//!
//! Peers never say what they run. Their answers show it:
//!
//! | Answer | Library | Its acknowledgements |
//! |---|---|---|
//! | with an echo | this one, with leases | as in the next row; it may also promise |
//! | with [`AppendResult::EXACT`] | this one | name the end of the append, so it may get partial appends |
//! | other long form | C | name the end of its log; after a partial append they need a handshake |
//! | short form | C before raft 0.17.1 | need a handshake |
//!
//! The reasons are in `lease`, in `partial_appends` and below. Callers pass members only, since any peer that
//! connects can claim any id.
//!
//! # The handshake
//!
//! A node before raft 0.17.1 acknowledges a write of an earlier leader to the present leader, with the new term. The
//! acknowledgement would count for entries that the node does not have. So its acknowledgements do not count until it
//! has accepted an append of this term. Afterwards they are right: what the node wrote for earlier leaders is cut off
//! by then, and a write that was cut off is never acknowledged.
//!
//! The handshake is a read-index probe, the append and another probe, sent back to back. If both probes are answered
//! with no rejection between them, the append was accepted. The acknowledgements that were ignored are repeated after
//! the next heartbeat.
//!
//! The same holds for a node that was sent partial appends, and then answers as a C node.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::base::{Index, NodeId, Time};
use crate::codec::peer::{AppendResult, LeaseRequest};

/// The peers that have answered this node as their leader.
#[derive(Debug, Default)]
pub(super) struct KnownPeers(BTreeMap<NodeId, Peer>);

#[derive(Debug, Default)]
struct Peer {
    /// Its last answer had the short form. This outlives the term, so that the next term's first append has a
    /// handshake.
    short_form: bool,
    /// It was sent a partial append in this term, even if it has been a spare since.
    got_partial: bool,
    acknowledges: Acknowledges,
    handshake: Handshake,
    echoes: Option<Echoes>,
}

/// What a peer's echoes of this term have said.
#[derive(Clone, Copy, Debug, Default)]
struct Echoes {
    /// The send time of the newest tag that the peer has answered with a promise.
    promised: Option<Time>,
    /// The peer has confirmed the most recent release.
    released: bool,
}

/// What the index in a peer's acknowledgements means, judging by its responses in this term.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Acknowledges {
    #[default]
    Unknown,
    /// The end of the append.
    Append,
    /// The end of its log. This is final for the term, so that a late response from its previous process cannot undo
    /// it.
    Log,
}

/// Whether a peer has provably accepted an append of this term.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Handshake {
    #[default]
    None,
    /// These two probes were sent around an append.
    Sent { first: u64, second: u64, first_answered: bool, since: Time },
    /// Both probes were answered, and the append was accepted.
    Passed,
}

impl Peer {
    fn needs_handshake(&self) -> bool {
        self.short_form || (self.got_partial && self.acknowledges != Acknowledges::Append)
    }
}

impl KnownPeers {
    /// A leadership of this node has begun or ended.
    pub(super) fn handle_new_term(&mut self) {
        self.0.retain(|_, peer| peer.short_form);
        self.0.values_mut().for_each(|peer| *peer = Peer { short_form: true, ..Peer::default() });
    }

    /// Replication to this node starts over, since it may have been emptied or replaced.
    pub(super) fn handle_added(&mut self, id: NodeId) {
        if let Some(peer) = self.0.get_mut(&id) {
            *peer = Peer { short_form: peer.short_form, got_partial: peer.got_partial, ..Peer::default() };
        }
    }

    /// The peer has connected. Its handshake on another connection does not count for this one.
    pub(super) fn handle_connected(&mut self, id: NodeId) {
        if let Some(peer) = self.0.get_mut(&id) {
            peer.handshake = Handshake::None;
        }
    }

    /// The peer was sent a partial append.
    pub(super) fn handle_partial_sent(&mut self, id: NodeId) {
        self.0.entry(id).or_default().got_partial = true;
    }

    /// The peer has answered an append of this term. Returns whether an acknowledgement in this answer counts.
    pub(super) fn handle_answer(&mut self, id: NodeId, result: &AppendResult) -> bool {
        let peer = self.0.entry(id).or_default();
        peer.short_form = result.features.is_none();
        peer.acknowledges = if result.is_exact() && peer.acknowledges != Acknowledges::Log {
            Acknowledges::Append
        } else {
            Acknowledges::Log
        };
        let counts = result.is_exact() || !peer.needs_handshake() || peer.handshake == Handshake::Passed;
        if result.rejected > 0 {
            self.handle_append_failed(id);
        }
        counts
    }

    /// The peer has refused an append, or one to it is lost: a handshake under way proves nothing.
    pub(super) fn handle_append_failed(&mut self, id: NodeId) {
        if let Some(peer) = self.0.get_mut(&id).filter(|peer| peer.handshake != Handshake::Passed) {
            peer.handshake = Handshake::None;
        }
    }

    /// An append is about to leave. Returns the numbers of two probes to send around it, if the peer needs a
    /// handshake and none was sent within `timeout`.
    pub(super) fn begin_handshake(
        &mut self,
        id: NodeId,
        now: Time,
        timeout: Duration,
        mut next_probe: impl FnMut() -> u64,
    ) -> Option<(u64, u64)> {
        let peer = self.0.get_mut(&id).filter(|peer| peer.needs_handshake())?;
        match peer.handshake {
            Handshake::Sent { since, .. } if now.since(since) < timeout => return None,
            Handshake::Passed => return None,
            Handshake::None | Handshake::Sent { .. } => {}
        }
        let first = next_probe();
        let second = next_probe();
        peer.handshake = Handshake::Sent { first, second, first_answered: false, since: now };
        Some((first, second))
    }

    /// The peer has answered the probe of this number.
    pub(super) fn handle_probe_answer(&mut self, id: NodeId, seq: u64, last_index: Index) {
        let Some(Peer { handshake, .. }) = self.0.get_mut(&id) else { return };
        let Handshake::Sent { first, second, first_answered, .. } = handshake else { return };
        // A node that installs a snapshot drops appends, and reports an empty log.
        let has_log = last_index > Index(0);
        if seq == *first {
            *first_answered = has_log;
        } else if seq == *second {
            *handshake = if *first_answered && has_log { Handshake::Passed } else { Handshake::None };
        }
    }

    /// The peer has echoed a tag that was sent at `sent`. `done` is the request that it has granted.
    pub(super) fn handle_echo(&mut self, id: NodeId, done: LeaseRequest, sent: Time) {
        let echoes = self.0.entry(id).or_default().echoes.get_or_insert_default();
        match done {
            LeaseRequest::Keep | LeaseRequest::Withdraw => {}
            LeaseRequest::Promise => echoes.promised = echoes.promised.max(Some(sent)),
            LeaseRequest::Release => echoes.released = true,
        }
    }

    /// The leader begins to release its followers.
    pub(super) fn handle_release_sent(&mut self) {
        self.0.values_mut().filter_map(|peer| peer.echoes.as_mut()).for_each(|it| it.released = false);
    }

    /// Whether the peer understands tags.
    pub(super) fn echoes(&self, id: NodeId) -> bool {
        self.0.get(&id).is_some_and(|peer| peer.echoes.is_some())
    }

    /// The send time of the newest tag for which the peer has made a promise.
    pub(super) fn promised_at(&self, id: NodeId) -> Option<Time> {
        self.0.get(&id)?.echoes?.promised
    }

    /// Whether the peer is known to be free to vote in a transfer: it has confirmed its release, or makes no promises.
    pub(super) fn is_free(&self, id: NodeId) -> bool {
        let answered = |peer: &Peer| peer.acknowledges != Acknowledges::Unknown;
        self.0.get(&id).is_some_and(|peer| peer.echoes.map_or(answered(peer), |echoes| echoes.released))
    }

    /// Whether the peer may be sent partial appends.
    pub(super) fn takes_partial(&self, id: NodeId) -> bool {
        self.0.get(&id).is_some_and(|peer| peer.acknowledges == Acknowledges::Append)
    }

    /// Whether the peer has answered as a C node in this term.
    pub(super) fn is_c_node(&self, id: NodeId) -> bool {
        self.0.get(&id).is_some_and(|peer| peer.acknowledges == Acknowledges::Log)
    }

    /// Whether the peer's acknowledgements need a handshake, passed or not.
    pub(super) fn needs_handshake(&self, id: NodeId) -> bool {
        self.0.get(&id).is_some_and(Peer::needs_handshake)
    }

    #[cfg(test)]
    pub(super) fn len(&self) -> usize {
        self.0.len()
    }
}
