//! What a leader knows beyond raft-rs.
//!
//! [`Leader`] lasts as long as the node. [`Leadership`] lasts for one term, so nothing of an earlier term can count in a
//! later one. A leadership calls raft-rs only in ways that keep the role.
//!
//! # Contact
//!
//! An empty node replaces a member only if the leader has no contact with the member. On a slow link, one append can
//! take longer than an election timeout, and heartbeats wait behind the append. Its bytes count as contact then: the
//! follower starts no election, and sends receipts so that the leader does not step down. A receipt acknowledges no
//! entry, confirms no read and promises nothing. A follower also sends receipts while it waits for a slow disk.

mod append_results;
mod appends;
mod reads;
mod snapshots;
mod standing;

use std::collections::BTreeMap;

use raft::{GetEntriesContext, ProgressState};

use self::snapshots::Delivery;
pub use self::snapshots::snapshot_pause;
pub(super) use self::standing::Standing;
use self::standing::{Evidence, OwnProgress};
use super::disk_stall::Lag;
use super::known_peers::KnownPeers;
use super::lease::Lease;
use super::read_index::{ReadIndexId, ReadIndexRounds};
use super::read_leases::Grants;
use super::replica::RaftReplica;
use super::{Effect, Reads};
use crate::base::{BrokenInvariant, Index, NodeId, Prng, Term, Time};

/// The current leadership, and the state that carries over from one leadership to the next.
#[derive(Debug)]
pub(super) struct Leader {
    /// Present while raft-rs leads.
    current: Option<Leadership>,
    /// The last term that this process has led, or 0.
    last_term: Term,
    /// Between leaderships: what the last one has learnt of the peers' libraries.
    known: KnownPeers,
    /// For the numbers in read-index probes.
    prng: Prng,
    /// The last read that was accepted.
    last_read: ReadIndexId,
    /// More reads are about to come, so no read-index round begins.
    gathers_reads: bool,
}

/// One leadership of this node.
#[derive(Debug)]
pub(super) struct Leadership {
    term: Term,
    /// The first entry of the term. Every append to a C node ends here or later. So once such a node has accepted an
    /// append, its whole log matches this leader's, whatever index it acknowledges.
    first: Index,
    peers: BTreeMap<NodeId, PeerProgress>,
    known: KnownPeers,
    rounds: ReadIndexRounds,
    /// Absent where reads are confirmed by a quorum alone.
    lease: Option<Lease>,
    grants: Grants,
    /// The commit index at the last tick.
    committed_at_tick: Index,
    lag: Lag,
    own: OwnProgress,
    /// Disk reads in progress for lagging peers, keyed by first index: the last index, and raft-rs's waiting requests.
    reading: BTreeMap<Index, (Index, Vec<GetEntriesContext>)>,
}

/// One peer during one leadership.
#[derive(Debug, Default)]
struct PeerProgress {
    /// The highest index at which an append of this term to this peer ended.
    sent_to: Option<Index>,
    /// The highest commit index that was sent to this peer.
    commit_sent: Index,
    /// A heartbeat was sent, and raft-rs has not yet been given a response to it.
    heartbeat_due: bool,
    evidence: Evidence,
    /// Consecutive responses in which the peer lacked entries that it had acknowledged.
    denials: u32,
    snapshot: Delivery,
}

impl Leader {
    pub(super) fn new(seed: u64) -> Self {
        Self {
            current: None,
            last_term: Term(0),
            known: KnownPeers::default(),
            prng: Prng::new(seed),
            last_read: ReadIndexId::default(),
            gathers_reads: false,
        }
    }

    /// Begins or ends a leadership to match raft-rs's role. It must run before anything is appended after an election,
    /// because it assumes that the log ends with the term's first entry.
    pub(super) fn follow_role(&mut self, replica: &mut RaftReplica) {
        let term = replica.leads().then(|| replica.term());
        if term == self.current.as_ref().map(Leadership::term) || !replica.is_running() {
            return;
        }

        // Only what is known of the peers' libraries carries over. An earlier term's promises or probes would
        // confirm reads although another node may have led in between.
        if let Some(ended) = self.current.take() {
            self.known = ended.known;
        }
        if let Some(term) = term {
            // Otherwise an index and term could identify two entries.
            if term <= self.last_term {
                let expected = format_args!("a term above {}", self.last_term);
                return replica
                    .fail(&BrokenInvariant::new("no term is led twice", expected, term).to_string());
            }
            self.last_term = term;
        }

        self.known.handle_new_term();
        self.current = term.map(|term| Leadership {
            term,
            first: replica.last_index(),
            peers: BTreeMap::new(),
            known: std::mem::take(&mut self.known),
            rounds: ReadIndexRounds::new(term, self.prng.next_u64()),
            lease: (replica.config().reads == Reads::Lease).then(|| Lease::new(replica.config().heartbeat)),
            grants: Grants::default(),
            committed_at_tick: Index(0),
            lag: Lag::default(),
            own: OwnProgress::default(),
            reading: BTreeMap::new(),
        });

        // The log's state for peers belonged to the last leadership.
        #[cfg(test)]
        if replica.has_bug(super::SeededBug::LastingPause) {
            if let Some(log) = replica.log_mut() {
                log.begin_supply_wrongly();
            }
            return;
        }
        if let Some(log) = replica.log_mut() {
            log.begin_supply();
        }
    }

    pub(super) fn current(&self) -> Option<&Leadership> {
        self.current.as_ref()
    }

    pub(super) fn current_mut(&mut self) -> Option<&mut Leadership> {
        self.current.as_mut()
    }

    /// Returns a seeded random number for use in messages.
    pub(super) fn random(&mut self) -> u64 {
        self.prng.next_u64()
    }

    /// Queues a read for the next read-index round. `None` without a leadership.
    pub(super) fn queue_read(&mut self, replica: &RaftReplica) -> Option<ReadIndexId> {
        let leadership = self.current.as_mut()?;
        self.last_read.0 += 1;
        leadership.rounds.handle_read(replica, self.last_read);
        Some(self.last_read)
    }

    pub(super) fn gather_reads(&mut self, gathers: bool) {
        self.gathers_reads = gathers;
    }

    /// See [`ReadIndexRounds::begin`].
    pub(super) fn begin_round(&mut self, replica: &RaftReplica, now: Time) -> Option<Vec<Effect>> {
        if self.gathers_reads {
            return None;
        }
        self.current.as_mut()?.rounds.begin(replica, now)
    }
}

impl Leadership {
    pub(super) fn term(&self) -> Term {
        self.term
    }

    pub(super) fn rounds(&self) -> &ReadIndexRounds {
        &self.rounds
    }

    pub(super) fn rounds_mut(&mut self) -> &mut ReadIndexRounds {
        &mut self.rounds
    }

    pub(super) fn lag_mut(&mut self) -> &mut Lag {
        &mut self.lag
    }

    /// Replication to this node begins now. The node may have been emptied or replaced since it was a member before.
    pub(super) fn handle_added(&mut self, id: NodeId) {
        self.peers.remove(&id);
        self.rounds.handle_added(id);
        self.known.handle_added(id);
    }

    /// A member has connected. Its handshake on another connection does not count for this one.
    pub(super) fn handle_connected(&mut self, id: NodeId) {
        self.known.handle_connected(id);
        self.grants.handle_connected(id);
    }

    /// An append to this peer was lost.
    pub(super) fn handle_append_lost(&mut self, id: NodeId) {
        self.known.handle_append_failed(id);
    }

    /// Sends followers the commit index of the last tick, if no message since has carried that index.
    ///
    /// raft-rs would send every new commit index to every follower in a separate message, which also gets a response.
    /// With a single writer that would be half of all messages, and no client waits for them. Followers get the index
    /// immediately only during a configuration change or a leadership transfer.
    pub(super) fn broadcast_commit(&mut self, replica: &mut RaftReplica) {
        let Some(raw) = replica.raw() else { return };
        let before = std::mem::replace(&mut self.committed_at_tick, Index(raw.raft.raft_log.committed));
        if raw.raft.heartbeat_elapsed() == 0 {
            // A heartbeat is on its way.
            return;
        }
        let sent = |id: u64| self.peers.get(&NodeId(id)).map_or(Index(0), |peer| peer.commit_sent);
        let peers = raw.raft.prs().iter().filter(|(id, _)| **id != replica.id().0);
        let replicating = peers.filter(|(_, progress)| progress.state == ProgressState::Replicate);
        // A follower's commit index can advance only as far as it is known to have the entries.
        let behind = replicating.filter(|(id, progress)| sent(**id) < before.min(Index(progress.matched)));
        let mut behind: Vec<u64> = behind.map(|(id, _)| *id).collect();
        if behind.is_empty() {
            return;
        }
        // Sort for determinism, since raft-rs keeps its peers in a hash map.
        behind.sort_unstable();
        replica.call("tell commit", |raw| behind.into_iter().for_each(|id| raw.raft.send_append(id)));
    }

    /// The progress of a member. Callers have checked the membership, since any peer that connects can send
    /// any id.
    fn peer(&mut self, id: NodeId) -> &mut PeerProgress {
        self.peers.entry(id).or_default()
    }
}

impl PeerProgress {
    /// An append that ends at `end` was sent with the commit index `commit`. The peer takes that commit index
    /// as far as it has the entries.
    fn note_sent(&mut self, end: Index, commit: Index) {
        self.sent_to = self.sent_to.max(Some(end));
        self.commit_sent = self.commit_sent.max(commit.min(end));
    }
}

#[cfg(test)]
impl Leadership {
    pub(super) fn first(&self) -> Index {
        self.first
    }

    /// How many peers have a progress, and of how many the library is known.
    pub(super) fn peer_counts(&self) -> (usize, usize) {
        (self.peers.len(), self.known.len())
    }

    pub(super) fn describe(&self, id: NodeId) -> String {
        format!("{:?}", self.peers.get(&id))
    }

    pub(super) fn snapshot_failures(&mut self, id: NodeId) -> u32 {
        self.peer(id).snapshot.failures()
    }

    pub(super) fn forget_sent(&mut self, id: NodeId) {
        self.peer(id).sent_to = None;
    }
}
