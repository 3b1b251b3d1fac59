//! A member's standing: whether it stores this leader's entries. An answer alone does not show that, since a node whose
//! disk hangs or is full keeps answering.
//!
//! Promotions, transfers and the leader's own decision to leave all use this verdict.

use std::time::Duration;

use raft::ProgressState;

use super::Leadership;
use crate::base::{Index, NodeId, Time};
use crate::consensus::disk_stall::stall_ticks;
use crate::consensus::replica::RaftReplica;

/// A greater value is a better successor.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::consensus) enum Standing {
    /// It may be down, or only cut off from this leader.
    Silent,
    /// It answers and lacks entries, but has stored none for longer than a disk operation may take.
    Hung,
    /// It sends only receipts, because it waits for its disk or for the rest of an append.
    Slow,
    /// It can catch up only from this leader's disk, which stalls.
    Starved,
    Storing,
}

impl Leadership {
    /// Counts one tick. `is_disk_stalled` concerns this leader's own disk.
    pub(in crate::consensus) fn tick(&mut self, replica: &RaftReplica, is_disk_stalled: bool, now: Time) {
        self.is_disk_stalled = is_disk_stalled;
        for id in replica.configuration().servers.iter().map(|server| server.id) {
            let stored = replica.stored_by(id);
            // A snapshot has its own timeouts.
            let is_due = stored < replica.last_index()
                && self.is_in_contact(replica, id, now)
                && !self.takes_snapshot(replica, id, now);
            if let Some(peer) = self.peers.get_mut(&id) {
                peer.storing.tick(is_due.then_some(stored.0));
            }
        }
    }

    pub(in crate::consensus) fn standing(&self, replica: &RaftReplica, id: NodeId, now: Time) -> Standing {
        self.standing_within(replica, id, replica.config().election_timeout, now)
    }

    /// The standing by the answers of this last period alone.
    pub(in crate::consensus) fn standing_within(
        &self,
        replica: &RaftReplica,
        id: NodeId,
        period: Duration,
        now: Time,
    ) -> Standing {
        let Some(peer) = self.peers.get(&id).filter(|_| self.has_heard(id, period, now)) else {
            return Standing::Silent;
        };
        let has_replicated = peer.replicated.is_some_and(|at| now.since(at) < period);
        if has_replicated && self.is_disk_stalled && needs_this_disk(replica, id) {
            Standing::Starved
        } else if peer.storing.exceeds(Some(replica.stored_by(id).0), stall_ticks(replica)) {
            Standing::Hung
        } else if has_replicated {
            Standing::Storing
        } else {
            Standing::Slow
        }
    }
}

fn needs_this_disk(replica: &RaftReplica, id: NodeId) -> bool {
    let Some(progress) = replica.progress(id) else { return false };
    let next = Index(progress.next_idx);
    progress.state == ProgressState::Snapshot
        || (next <= replica.commit_index() && replica.log().is_some_and(|log| log.entry(next).is_none()))
}
