//! What a node that is about to stop shows to others, and knows of them.
//!
//! It looks down from before it asks who is up. So of two voters that stop together, at least one misses the other.

use std::cmp::Reverse;
use std::time::Duration;

use crate::base::{NodeId, Time};
use crate::consensus::Consensus;

/// For how long a node looks down: longer than a stop takes. Its program may let it go on instead.
const STOP_TIME_MAX: Duration = Duration::from_secs(15);

#[derive(Debug, Default)]
pub(in crate::node) struct Departure {
    stopping_until: Time,
    /// Voters that were up after this node began to look down.
    staying: Vec<NodeId>,
}

impl Departure {
    pub fn announce(&mut self, now: Time) {
        self.stopping_until = now.after(STOP_TIME_MAX);
    }

    pub fn is_announced(&self, now: Time) -> bool {
        now < self.stopping_until
    }

    pub fn set_staying(&mut self, voters: Vec<NodeId>) {
        self.staying = voters;
    }

    /// The staying voter with the longest log, or else 0 for any voter. Consensus alone could choose one that has just stopped.
    pub fn next_leader(&self, consensus: &Consensus) -> NodeId {
        let staying = consensus.in_contact().filter(|id| self.staying.contains(id));
        staying.min_by_key(|id| Reverse(consensus.stored_by(*id))).unwrap_or(NodeId(0))
    }
}
