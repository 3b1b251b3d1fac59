//! Whether the other voters would do better than a leader whose disk stalls.
//!
//! Voters often share their storage. If it stalls for all, a change of leader only leaves the waiting writes in doubt,
//! and stops the reads. So a leader leaves only if a majority that does not include it is storing entries.

use raft::{Progress, ProgressState};

use super::disk_stall::Stall;
use super::replica::RaftReplica;
use crate::base::{Index, NodeId};

#[derive(Debug, Default)]
pub(super) struct OtherDisks {
    /// For how long that majority has been storing its next entry.
    storing: Stall,
    /// For how many ticks this node's disk had stalled at the last one.
    stalled_ticks: usize,
    /// An entry that was not durable here after the stall had lasted an election timeout. The others must store it.
    trial: Option<Index>,
    /// Ticks since they have.
    ahead_ticks: usize,
}

impl OtherDisks {
    /// Counts one tick of a leader whose disk has stalled for `stalled_ticks`. Returns whether to append a barrier,
    /// because no client has given the others anything to store.
    pub(super) fn tick(
        &mut self,
        replica: &RaftReplica,
        stalled_ticks: usize,
        is_in_contact: impl Fn(NodeId) -> bool,
    ) -> bool {
        let last = replica.last_index();
        let stored = stored_by_others(replica, is_in_contact);
        self.storing.tick((stored < last).then_some(stored.0));
        if stalled_ticks <= std::mem::replace(&mut self.stalled_ticks, stalled_ticks) {
            self.trial = None;
            self.ahead_ticks = 0;
        }

        if let Some(trial) = self.trial {
            // If the barrier was refused, the others can do no more than store the whole log.
            self.ahead_ticks += usize::from(stored >= trial.min(last));
            return false;
        }
        if stalled_ticks < replica.raft_config().election_tick {
            return false;
        }
        let is_idle = replica.raw().is_some_and(|raw| raw.raft.raft_log.persisted == last.0);
        self.trial = Some(if is_idle { last.next() } else { last });
        is_idle
    }

    /// Whether the others have all entries, or have stored one within a heartbeat interval.
    pub(super) fn are_working(&self, replica: &RaftReplica) -> bool {
        self.storing.ticks() <= replica.raft_config().heartbeat_tick
    }

    /// For how many ticks the others have provably done better, if they still do. That takes a lead of an election
    /// timeout, since a shared stall does not end on all machines at the same moment.
    pub(super) fn better_for(&self, replica: &RaftReplica) -> Option<usize> {
        let ticks = self.ahead_ticks.checked_sub(replica.raft_config().election_tick)?;
        self.are_working(replica).then_some(ticks)
    }
}

/// Whether the last entries are uncommitted, and a handover should wait for them. It should not if their majority needs a
/// voter that can catch up only from this leader's disk, which may hang.
pub(super) fn is_commit_pending(replica: &RaftReplica, is_in_contact: impl Fn(NodeId) -> bool) -> bool {
    replica.commit_index().max(stored_by_others(replica, is_in_contact)) < replica.last_index()
}

/// The last entry that a majority without this leader has stored, or 0 if too few others answer.
fn stored_by_others(replica: &RaftReplica, is_in_contact: impl Fn(NodeId) -> bool) -> Index {
    let voters = || replica.configuration().voters();
    let others = voters()
        .filter(|it| it.id != replica.id() && is_in_contact(it.id))
        .filter_map(|it| replica.progress(it.id));
    let mut stored: Vec<Index> = others
        .map(|it| if needs_this_disk(replica, it) { replica.last_index() } else { Index(it.matched) })
        .collect();
    stored.sort_unstable();
    stored.into_iter().nth_back(voters().count() / 2).unwrap_or(Index(0))
}

/// Whether a voter lags, and can catch up only from this leader's disk. It then counts as up to date: it cannot show that
/// its own disk works, and under another leader it would catch up.
fn needs_this_disk(replica: &RaftReplica, progress: &Progress) -> bool {
    let next = Index(progress.next_idx);
    progress.state == ProgressState::Snapshot
        || (next <= replica.commit_index() && replica.log().is_some_and(|log| log.entry(next).is_none()))
}
