//! How long a node that has voted waits for the result, before its election timeout begins.
//!
//! The candidate stores its vote, and then each voter stores its own. On slow disks that outlasts the election timeout,
//! and a new election would discard votes that are about to arrive. So the timeout stands still:
//! - while this node's vote is being written, and twice as long again, since the others' disks may be as slow;
//! - after elections that have timed out, for a time that doubles with each, since they may be slower.
//!
//! Elections also fail on quick disks. So a candidate repeats requests that may be lost. If its own disk is quick, it also
//! stops waiting once a majority has answered, as after a split vote.
//!
//! This only delays campaigns. A waiting node answers requests for votes as usual, so safety does not depend on it.

use std::time::Duration;

use raft::StateRole;
use raft::eraftpb::MessageType;

use super::replica::{RaftReplica, raft_message};
use super::seeded_bugs::SeededBug;
use super::timer::tick_length;
use crate::base::NodeId;

/// The longest wait after the vote is stored. It is also the most that a failover loses if the candidate dies meanwhile.
const WAIT_MAX: Duration = Duration::from_secs(30);

/// Election timeouts between two requests of one term. A C voter stores its vote again for each.
const REPEAT_TIMEOUTS: usize = 2;

#[derive(Debug, Default)]
pub(super) struct ElectionWait {
    /// The last term in which this node has voted, and for how many ticks it has then known no leader.
    term: u64,
    undecided_ticks: usize,
    /// For how many of them its vote was being written.
    storing_ticks: usize,
    /// The ticks with which the wait of that term began.
    backoff: usize,
    remaining: usize,
    /// Ticks until a waiting candidate repeats its requests.
    repeat_in: usize,
}

impl ElectionWait {
    /// Counts one tick. `is_storing`: the vote is not durable yet.
    pub(super) fn tick(&mut self, replica: &mut RaftReplica, is_storing: bool) {
        let Some(raft) = replica.raw().map(|raw| &raw.raft) else { return };
        if raft.commit_to_current_term() || replica.has_bug(SeededBug::FixedElectionTimeout) {
            *self = Self::default();
            return;
        }
        // A leader that has committed nothing may still be deposed by a late candidate, so the backoff stays.
        if raft.leader_id != 0 || raft.vote == 0 {
            self.remaining = 0;
            return;
        }

        let timeout = raft.election_timeout();
        let limit = WAIT_MAX.as_nanos() / tick_length(replica.config().heartbeat).as_nanos();
        let limit = usize::try_from(limit).unwrap_or(0);
        if self.term != raft.term {
            // A quick failover repeats its election early, which says nothing about the disks.
            if self.undecided_ticks >= timeout {
                self.backoff = (2 * self.backoff + timeout).min(limit);
            }
            self.term = raft.term;
            self.undecided_ticks = 0;
            self.storing_ticks = 0;
            self.remaining = self.backoff;
            self.repeat_in = REPEAT_TIMEOUTS * timeout;
        }

        self.undecided_ticks = self.undecided_ticks.saturating_add(1);
        self.storing_ticks += usize::from(is_storing);
        self.remaining =
            if is_storing { (self.remaining + 2).min(limit) } else { self.remaining.saturating_sub(1) };
        if raft.state != StateRole::Candidate {
            return;
        }

        // On slow disks a rival's rejection comes long before the deciding vote.
        let is_quick = !is_storing && self.storing_ticks <= replica.raft_config().heartbeat_tick;
        if is_quick && replica.is_majority(|id| has_answered(replica, id)) {
            self.remaining = 0;
            self.undecided_ticks = 0;
        } else if is_storing {
            self.repeat_in += 1;
        } else if self.repeat_in > 0 {
            self.repeat_in -= 1;
        } else if self.holds() {
            self.repeat_in = REPEAT_TIMEOUTS * timeout;
            repeat_requests(replica);
        }
    }

    /// Whether this node is still waiting, and starts no election.
    pub(super) fn holds(&self) -> bool {
        self.remaining > 0
    }
}

fn has_answered(replica: &RaftReplica, voter: NodeId) -> bool {
    replica.raw().is_some_and(|raw| raw.raft.prs().votes().contains_key(&voter.0))
}

fn repeat_requests(replica: &mut RaftReplica) {
    let last = replica.last_index();
    let voters = replica.configuration().voters().map(|it| it.id);
    let silent: Vec<NodeId> = voters.filter(|id| !has_answered(replica, *id)).collect();
    for to in silent {
        let mut request = raft_message(MessageType::MsgRequestVote, replica.id(), to, replica.term());
        request.index = last.0;
        request.log_term = replica.term_at(last).unwrap_or_default().0;
        replica.call("vote request", |raw| raw.raft.msgs.push(request));
    }
}
