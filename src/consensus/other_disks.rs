//! Decides whether a leader with a stalled disk steps down.
//!
//! Voters often share their storage. If it stalls for all, a change of leader only leaves the waiting writes in doubt,
//! and stops the reads. So a leader steps down only if a majority without it may still be storing entries.
//!
//! A silent voter is usually down, and does not count at first. But it may only be cut off from this leader, whose
//! heartbeats then keep a working majority from electing another. So it counts once the stall is long.

use super::disk_stall::{Stall, long_stall_ticks};
use super::leader::Standing;
use super::replica::RaftReplica;
use super::seeded_bugs::SeededBug;
use crate::base::{Index, NodeId};

#[derive(Debug, Default)]
pub(super) struct OtherDisks {
    /// For how long that majority has been storing its next entry.
    storing: Stall,
    /// For how many ticks this node had stalled at the last one.
    stalled_ticks: usize,
    /// An entry that was not durable here, or not committed, after the stall had lasted an election timeout. The others
    /// must store it.
    trial: Option<Index>,
    /// Ticks since they have.
    ahead_ticks: usize,
    counts_silent: bool,
    /// The last barrier that tested the others. Its own slow write must not cause another.
    barrier: Option<Index>,
}

impl OtherDisks {
    /// Counts one tick of a leader that has stalled for `stalled_ticks`, and made no progress at all for `hung_ticks`.
    /// Returns whether to append a barrier, because no client has given the others anything to store.
    pub(super) fn tick(
        &mut self,
        replica: &RaftReplica,
        stalled_ticks: usize,
        hung_ticks: usize,
        standing: impl Fn(NodeId) -> Standing,
    ) -> bool {
        if stalled_ticks <= std::mem::replace(&mut self.stalled_ticks, stalled_ticks) {
            self.trial = None;
            self.ahead_ticks = 0;
        }
        // Their lead is then complete when the stall becomes long.
        let counts_silent = hung_ticks + replica.raft_config().election_tick > long_stall_ticks(replica)
            && !replica.has_bug(SeededBug::SilentVotersAreDead);
        let counted_silent = std::mem::replace(&mut self.counts_silent, counts_silent);
        if counted_silent && !counts_silent {
            self.ahead_ticks = 0;
        }
        let last = replica.last_index();
        let stored = self.stored(replica, standing);
        self.storing.tick((stored < last).then_some(stored.0));

        if let Some(trial) = self.trial {
            // The few that answer may have stored the trial just before a stall that they share.
            let begins_to_lead = counts_silent && !counted_silent && self.ahead_ticks == 0 && stored >= last;
            if begins_to_lead && self.barrier != Some(last) {
                return self.test_with_barrier(last);
            }
            // If the barrier was refused, the others can do no more than store the whole log.
            self.ahead_ticks += usize::from(stored >= trial.min(last));
            return false;
        }
        if stalled_ticks < replica.raft_config().election_tick {
            return false;
        }
        self.trial = Some(last);
        replica.durable_commit_index() == last && self.test_with_barrier(last)
    }

    fn test_with_barrier(&mut self, last: Index) -> bool {
        self.barrier = Some(last.next());
        self.trial = self.barrier;
        true
    }

    /// Whether the others have all entries, or have stored one within a heartbeat interval.
    pub(super) fn are_working(&self, replica: &RaftReplica) -> bool {
        self.storing.ticks() <= replica.raft_config().heartbeat_tick
    }

    /// For how many ticks the others have done better, if they still do. That takes a lead of an election timeout, since
    /// a shared stall does not end on all machines at the same moment.
    pub(super) fn better_for(&self, replica: &RaftReplica) -> Option<usize> {
        let ticks = self.ahead_ticks.checked_sub(replica.raft_config().election_tick)?;
        self.are_working(replica).then_some(ticks)
    }

    /// Whether the last entries are uncommitted, and a handover should wait for them. It should not if their majority
    /// needs a voter that only another leader can supply.
    pub(super) fn is_commit_pending(
        &self,
        replica: &RaftReplica,
        standing: impl Fn(NodeId) -> Standing,
    ) -> bool {
        replica.commit_index().max(self.stored(replica, standing)) < replica.last_index()
    }

    /// The last entry that a majority without this leader has stored. A voter that cannot show whether its disk works
    /// counts as up to date, since it may catch up under another leader.
    fn stored(&self, replica: &RaftReplica, standing: impl Fn(NodeId) -> Standing) -> Index {
        let stored_by = |id| match standing(id) {
            Standing::Silent if !self.counts_silent => Index(0),
            Standing::Silent | Standing::Starved => replica.last_index(),
            Standing::Hung | Standing::Slow | Standing::Storing => replica.stored_by(id),
        };
        let voters = || replica.configuration().voters().map(|it| it.id);
        let mut stored: Vec<Index> = voters().filter(|id| *id != replica.id()).map(stored_by).collect();
        stored.sort_unstable();
        stored.into_iter().nth_back(voters().count() / 2).unwrap_or(Index(0))
    }
}
