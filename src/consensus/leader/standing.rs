//! A member's standing: whether it stores this leader's entries. An answer alone does not show that, since a node whose
//! disk hangs or is full keeps answering.
//!
//! Only this module reads the evidence. Roles, transfers, health and the leader's own decision to leave use its verdicts.

mod copies;

use std::collections::VecDeque;
use std::time::Duration;

use raft::ProgressState;

use self::copies::Copies;
use super::Leadership;
use crate::base::{Index, NodeId, Time};
use crate::consensus::SeededBug;
use crate::consensus::disk_stall::{Stall, stall_ticks};
use crate::consensus::membership::is_voter;
use crate::consensus::replica::RaftReplica;

/// A greater value is a better successor.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::consensus) enum Standing {
    /// It may be down, or only cut off from this leader.
    Silent,
    /// It answers and lacks entries, but has made no progress for longer than a disk operation may take.
    Hung,
    /// It sends only receipts, because it waits for its disk or for the rest of an append.
    Slow,
    /// It can catch up only from this leader's disk, which stalls.
    Starved,
    Storing,
}

/// What a leader has seen of one member.
#[derive(Debug, Default)]
pub(super) struct Evidence {
    /// When the member answered last.
    heard: Option<Time>,
    /// The same without receipts, which a member sends even if its disk hangs.
    replicated: Option<Time>,
    /// When it last said that it waits for its disk.
    awaited_disk: Option<Time>,
    /// For how long it has answered without storing the entries that it lacks, or reporting progress towards that.
    storing: Stall,
    copies: Copies,
}

impl Evidence {
    pub(super) fn handle_answer(&mut self, now: Time) {
        self.heard = Some(now);
        self.replicated = Some(now);
    }

    /// A receipt that does not await the disk shows progress: an append is still arriving, or a disk operation has ended.
    pub(super) fn handle_receipt(&mut self, awaits_disk: bool, now: Time) {
        self.heard = Some(now);
        if awaits_disk {
            self.awaited_disk = Some(now);
        } else {
            self.storing.tick(None);
        }
    }

    /// Entries after `prev_index` were sent to a member that is known to have those up to `matched`.
    pub(super) fn handle_entries_sent(&mut self, matched: u64, prev_index: Index, now: Time) {
        self.copies.handle_sent(matched, prev_index, now);
    }
}

/// The leader's own state, against which members are measured.
#[derive(Debug, Default)]
pub(super) struct OwnProgress {
    /// Its disk stalled at the last tick.
    is_disk_stalled: bool,
    /// Its last index at each tick, for as long as a disk operation may take.
    last_indexes: VecDeque<Index>,
}

impl Leadership {
    /// Counts one tick. `is_disk_stalled` concerns this leader's own disk.
    pub(in crate::consensus) fn tick(&mut self, replica: &RaftReplica, is_disk_stalled: bool, now: Time) {
        self.own.is_disk_stalled = is_disk_stalled;
        if self.own.last_indexes.len() > stall_ticks(replica) {
            self.own.last_indexes.pop_front();
        }
        self.own.last_indexes.push_back(replica.last_index());

        let timeout = replica.config().election_timeout;
        for id in replica.configuration().servers.iter().map(|server| server.id) {
            let stored = replica.stored_by(id);
            let takes_snapshot = self.takes_snapshot(replica, id, now);
            let Some(evidence) = self.peers.get_mut(&id).map(|peer| &mut peer.evidence) else { continue };
            // A snapshot may take any time, so only the member itself can tell that its disk hangs meanwhile.
            let last_sign = if takes_snapshot { evidence.awaited_disk } else { evidence.heard };
            let is_due = stored < replica.last_index() && is_within(last_sign, timeout, now);
            evidence.storing.tick(is_due.then_some(stored.0));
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
        let has_replicated = is_within(peer.evidence.replicated, period, now);
        if has_replicated && self.own.is_disk_stalled && needs_this_disk(replica, id) {
            Standing::Starved
        } else if peer.evidence.storing.exceeds(Some(replica.stored_by(id).0), stall_ticks(replica)) {
            Standing::Hung
        } else if has_replicated {
            Standing::Storing
        } else {
            Standing::Slow
        }
    }

    /// For how many ticks each majority of the voters that answer has had a hung one. 0 if one majority has none.
    pub(in crate::consensus) fn majority_hung_ticks(&self, replica: &RaftReplica, now: Time) -> usize {
        const SILENT: usize = usize::MAX;
        let hung_ticks = |id: NodeId| match self.standing(replica, id, now) {
            _ if id == replica.id() => 0,
            Standing::Silent => SILENT,
            Standing::Hung if replica.has_bug(SeededBug::HungSinceLastCommit) => SILENT - 1,
            Standing::Hung => self.peers.get(&id).map_or(0, |peer| peer.evidence.storing.ticks()),
            Standing::Slow | Standing::Starved | Standing::Storing => 0,
        };
        let mut ticks: Vec<usize> = replica.configuration().voters().map(|it| hung_ticks(it.id)).collect();
        ticks.sort_unstable();
        let has_hung_voter = ticks.iter().any(|ticks| (1..SILENT).contains(ticks));
        if !has_hung_voter || replica.has_bug(SeededBug::AnswersAreProgress) {
            return 0;
        }
        ticks.get(ticks.len() / 2).copied().unwrap_or(0)
    }

    /// Whether a member has taken longer to store an entry than a disk operation may take, even if it makes progress. A
    /// new leader cannot know how long a member has lagged, so the entries that it had when elected are due immediately.
    pub(in crate::consensus) fn lags(&self, replica: &RaftReplica, id: NodeId) -> bool {
        replica.stored_by(id) < self.own.last_indexes.front().copied().unwrap_or(replica.last_index())
    }

    /// Whether the peer has answered within an election timeout.
    pub(in crate::consensus) fn is_in_contact(&self, replica: &RaftReplica, id: NodeId, now: Time) -> bool {
        self.has_heard(id, replica.config().election_timeout, now)
    }

    /// Whether the peer has responded within two heartbeat intervals.
    pub(in crate::consensus) fn is_up(&self, replica: &RaftReplica, id: NodeId, now: Time) -> bool {
        self.has_heard(id, 2 * replica.config().heartbeat, now)
    }

    /// Whether this leader and the voters that are up form a majority.
    pub(in crate::consensus) fn has_majority(&self, replica: &RaftReplica, now: Time) -> bool {
        replica.is_majority(|id| self.is_up(replica, id, now))
    }

    pub(super) fn has_heard(&self, id: NodeId, within: Duration, now: Time) -> bool {
        self.peers.get(&id).is_some_and(|peer| is_within(peer.evidence.heard, within, now))
    }

    /// Whether this leader cannot commit because voters that answer drop its entries.
    pub(in crate::consensus) fn lacks_storing_majority(&self, replica: &RaftReplica, now: Time) -> bool {
        let members = replica.configuration();
        let committed = replica.commit_index();
        let is_full = |id: NodeId| {
            self.peers.get(&id).zip(replica.progress(id)).is_some_and(|(peer, progress)| {
                let failures = peer.snapshot.failures();
                peer.evidence.copies.are_dropped(progress.matched, failures, committed >= self.first)
            })
        };
        if committed == replica.last_index()
            || !self.peers.keys().any(|&id| is_full(id) && is_voter(members, id))
        {
            return false;
        }
        let in_contact = |id| id == replica.id() || self.is_in_contact(replica, id, now);
        let storing = members.voters().filter(|voter| in_contact(voter.id) && !is_full(voter.id));
        storing.count() <= members.voters().count() / 2
    }
}

fn is_within(event: Option<Time>, period: Duration, now: Time) -> bool {
    event.is_some_and(|at| now.since(at) < period)
}

fn needs_this_disk(replica: &RaftReplica, id: NodeId) -> bool {
    let Some(progress) = replica.progress(id) else { return false };
    let next = Index(progress.next_idx);
    progress.state == ProgressState::Snapshot
        || (next <= replica.commit_index() && replica.log().is_some_and(|log| log.entry(next).is_none()))
}
