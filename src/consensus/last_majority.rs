//! Gives the only remaining majority more time to commit the waiting writes.
//!
//! raft-rs deposes a leader that has heard no majority during one election timeout, which leaves its writes in doubt. That
//! helps if the others elect a successor. But if so many voters were already silent that the rest need this one, they
//! probably cannot. A few lost packets, or a short pause of one follower, should then only delay the writes.
//!
//! An answer alone does not renew that wait. Behind a link that drops large packets, a follower answers once for each new
//! connection, and never stores an entry.
//!
//! Safety does not depend on this: commits, leases and reads still need the answers of a majority.

use std::collections::BTreeSet;

use super::replica::RaftReplica;
use crate::base::{Index, NodeId};

/// The election timeouts that such a leader waits in addition.
const EXTRA_TIMEOUTS: u32 = 2;

#[derive(Debug, Default)]
pub(super) struct LastMajority {
    /// The other voters that were heard in the last two periods with a majority. One period is too few, since a
    /// partition at its start can leave a single answer in it.
    heard: [Option<BTreeSet<NodeId>>; 2],
    /// The periods without a majority since its followers last stored something.
    silent_periods: u32,
    /// What they had stored at the end of the last period with a majority.
    stored: Index,
}

impl LastMajority {
    /// Runs before each tick of raft-rs.
    pub(super) fn tick(&mut self, replica: &mut RaftReplica) {
        let Some(raft) = replica.raw().map(|raw| &raw.raft).filter(|_| replica.leads()) else {
            *self = Self::default();
            return;
        };
        if raft.election_elapsed + 1 < raft.election_timeout() {
            return;
        }

        let is_active = |id: &NodeId| replica.progress(*id).is_some_and(|it| it.recent_active);
        let others = replica.configuration().voters().map(|it| it.id).filter(|id| *id != replica.id());
        let active: BTreeSet<NodeId> = others.filter(is_active).collect();
        if replica.is_majority(|id| active.contains(&id)) {
            self.heard = [self.heard[1].take(), Some(active)];
            let stored = stored_by_needed_followers(replica);
            if stored > self.stored || stored == replica.last_index() {
                self.silent_periods = 0;
            }
            self.stored = stored;
            return;
        }

        self.silent_periods += 1;
        let [Some(earlier), Some(last)] = &self.heard else { return };
        let recent = &(earlier | last) | &active;
        // If the others may have a new leader, clients should leave this one at once.
        let may_elect = 2 * recent.len() > replica.configuration().voters().count();
        // Without a limit, the writes of a leader that is cut off would never get an answer.
        let has_waited_enough = self.silent_periods > EXTRA_TIMEOUTS;
        // Stepping down then leaves no write in doubt.
        let has_nothing_pending = replica.commit_index() == replica.last_index();
        if may_elect || has_waited_enough || has_nothing_pending {
            return;
        }

        // raft-rs checks for a majority in this tick.
        for id in last {
            replica.note_active(*id);
        }
    }
}

/// The last entry that enough followers have stored to make a majority with the leader.
fn stored_by_needed_followers(replica: &RaftReplica) -> Index {
    let voters = || replica.configuration().voters().map(|it| it.id);
    let stored_by = |id| if id == replica.id() { replica.last_index() } else { replica.stored_by(id) };
    let mut stored: Vec<Index> = voters().map(stored_by).collect();
    stored.sort_unstable();
    stored.into_iter().nth_back(voters().count() / 2).unwrap_or_default()
}
