//! Full followers: a leader whose followers answer heartbeats, but lack the disk space for a majority to store entries.
//!
//! The peer protocol has no message for a full disk. Such a follower drops the entries, so the leader sends the same
//! append again after each heartbeat. A slow link or disk causes no such repetitions, because answers come in order.
//!
//! The leader stays: it can serve reads, which a successor could not before an entry of its term is committed.

use std::time::Duration;

use super::adapter::Consensus;
use super::membership::is_voter;
use super::peer_progress::PeerProgress;
use super::snapshot_pause;
use crate::base::limits::SNAPSHOT_RETRY_MAX;
use crate::base::{Index, NodeId, Time};

/// How long a follower may drop entries while it frees disk space. Writes that fail have an unknown outcome.
const PATIENCE: Duration = Duration::from_secs(30);

/// The same before the first commit of a term: reads wait too, and the requests that fail have not run.
const FIRST_PATIENCE: Duration = Duration::from_secs(5);

/// A broken connection explains fewer copies of one append.
const COPIES_MIN: u32 = 5;

// The pause doubles with each failed snapshot, so it tells for how long they have failed.
const _: () = assert!(PATIENCE.as_secs() <= SNAPSHOT_RETRY_MAX.as_secs());

/// The copies of one append that were sent to a peer.
#[derive(Debug, Default)]
pub(super) struct Copies {
    /// The last entry that the peer was known to have, and the entry before the append.
    matched: u64,
    prev_index: Index,
    count: u32,
    first: Time,
    last: Time,
}

impl Copies {
    /// An append with entries leaves.
    pub(super) fn handle_sent(&mut self, matched: u64, prev_index: Index, now: Time) {
        if self.count == 0 || matched != self.matched || prev_index < self.prev_index {
            *self = Self { matched, prev_index, count: 1, first: now, last: now };
        } else if prev_index == self.prev_index {
            (self.count, self.last) = (self.count.saturating_add(1), now);
        }
    }
}

impl PeerProgress {
    fn stores_nothing(&self, matched: u64, patience: Duration) -> bool {
        let Copies { count, first, last, .. } = self.copies;
        (self.copies.matched == matched && count >= COPIES_MIN && last.since(first) >= patience)
            || snapshot_pause(self.snapshot_failures) >= patience
    }
}

impl Consensus {
    /// Whether this node leads, and cannot commit because voters that answer do not store its entries.
    #[must_use]
    pub fn lacks_storing_majority(&self) -> bool {
        let (Some(raw), Some(leadership)) = (&self.raw, &self.leadership) else { return false };
        let log = &raw.raft.raft_log;
        let patience = if log.committed < leadership.first.0 { FIRST_PATIENCE } else { PATIENCE };
        let votes = |id: &NodeId| is_voter(self.configuration(), *id);
        let is_full = |id: &NodeId| {
            let known = leadership.known_peer(*id).zip(raw.raft.prs().get(id.0));
            known.is_some_and(|(peer, progress)| peer.stores_nothing(progress.matched, patience))
        };
        if log.committed == log.last_index() || !leadership.peers.keys().any(|id| is_full(id) && votes(id)) {
            return false;
        }
        let voters = self.configuration().servers.iter().map(|server| server.id).filter(votes).count();
        self.in_contact().filter(|id| votes(id) && !is_full(id)).count() <= voters / 2
    }
}
