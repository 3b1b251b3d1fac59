//! Progress of peers: what a leader knows of them beyond raft-rs.

use std::collections::BTreeMap;
use std::time::Duration;

use raft::{GetEntriesContext, RawNode, StateRole};

use super::disk_stall::Lag;
use super::full_followers::Copies;
use super::lease::Lease;
use super::log_view::LogView;
use super::read_index::ReadIndexRounds;
use crate::base::{Index, NodeId, Prng, Term, Time};

/// One leadership of this node.
#[derive(Debug)]
pub(super) struct LeaderState {
    pub(super) term: Term,
    /// The first entry of the term. Each append to a C node ends there or beyond. So all that the node stores
    /// after it accepted one is part of this leader's log, however far its answer says it reaches.
    pub(super) first: Index,
    pub(super) peers: BTreeMap<NodeId, PeerProgress>,
    pub(super) rounds: ReadIndexRounds,
    pub(super) lease: Lease,
    /// The commit index at the last tick.
    pub(super) committed_at_tick: Index,
    pub(super) lag: Lag,
    /// Entries that are being read from disk for peers that lag, by the first.
    pub(super) reading: BTreeMap<Index, (Index, Vec<GetEntriesContext>)>,
}

/// One peer during one leadership.
#[derive(Debug, Default)]
pub(super) struct PeerProgress {
    /// The highest index at which an append of this term to this peer ended.
    pub(super) sent_to: Option<Index>,
    /// The highest commit index that was sent to it.
    pub(super) commit_sent: Index,
    /// A heartbeat was sent whose answer raft-rs has not got.
    pub(super) heartbeat_due: bool,
    /// The highest number of a label that it has answered.
    pub(super) answered: u64,
    /// All data of a snapshot were written to it: the time until which it may take to acknowledge the
    /// snapshot.
    pub(super) installs_until: Option<Time>,
    /// The end of its log by its last answer; 0 while it installs a snapshot, perhaps that of another leader.
    pub(super) log_end: Option<Index>,
    /// Failed snapshots in a row.
    pub(super) snapshot_failures: u32,
    pub(super) tail: Option<Tail>,
    /// When it answered last.
    pub(super) heard: Option<Time>,
    /// Answers in a row without entries that it had acknowledged.
    pub(super) denials: u32,
    pub(super) copies: Copies,
}

/// The entries that a peer gets after it has installed a snapshot. They stay in the log for it.
#[derive(Clone, Copy, Debug)]
pub(super) struct Tail {
    pub(super) last: Index,
    /// How many they were at first.
    pub(super) count: u64,
    /// The last entry that the peer has.
    pub(super) stored: Index,
    /// When `stored` grew last.
    pub(super) moved_at: Time,
}

impl Tail {
    pub(super) fn new(stored: Index, last: Index, now: Time) -> Self {
        Self { last, count: last.0.saturating_sub(stored.0), stored, moved_at: now }
    }
}

impl LeaderState {
    /// Follows raft-rs's role. Runs after every single call: on the first one after an election the log ends
    /// with the entry that begins the term. Returns whether a leadership has begun or ended.
    pub(super) fn follow(
        known: &mut Option<Self>,
        raw: &RawNode<LogView>,
        heartbeat: Duration,
        prng: &mut Prng,
    ) -> bool {
        let raft = &raw.raft;
        if raft.state != StateRole::Leader {
            known.take().is_some()
        } else if known.as_ref().is_none_or(|known| known.term.0 != raft.term) {
            let first = Index(raft.raft_log.last_index());
            let rounds = ReadIndexRounds::new(prng.next_u64());
            *known = Some(Self {
                term: Term(raft.term),
                first,
                peers: BTreeMap::new(),
                rounds,
                lease: Lease::new(heartbeat),
                committed_at_tick: Index(0),
                lag: Lag::default(),
                reading: BTreeMap::new(),
            });
            true
        } else {
            false
        }
    }

    /// The highest number of a label that this peer has answered.
    pub(super) fn answered(&self, id: NodeId) -> u64 {
        self.peers.get(&id).map_or(0, |peer| peer.answered)
    }

    /// The progress of this peer, if any is known.
    pub(super) fn known_peer(&self, id: NodeId) -> Option<&PeerProgress> {
        self.peers.get(&id)
    }

    /// The progress of a member. Callers have checked the membership, since any peer that connects can send
    /// any id.
    pub(super) fn peer(&mut self, id: NodeId) -> &mut PeerProgress {
        self.peers.entry(id).or_default()
    }
}

impl PeerProgress {
    /// An append that ends at `end` was sent with the commit index `commit`. The peer takes that commit index
    /// as far as it has the entries.
    pub(super) fn note_sent(&mut self, end: Index, commit: Index) {
        self.sent_to = self.sent_to.max(Some(end));
        self.commit_sent = self.commit_sent.max(commit.min(end));
    }
}
