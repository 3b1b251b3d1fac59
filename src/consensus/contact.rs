//! The members that a leader is in contact with. An empty node replaces a member only if it is not among them.

use super::adapter::Consensus;
use crate::base::NodeId;

impl Consensus {
    /// This node, and, if it leads, the members that have answered it within an election timeout.
    pub fn in_contact(&self) -> impl Iterator<Item = NodeId> {
        let heard = |id| self.leadership.as_ref()?.known_peer(id)?.heard;
        let ids = self.configuration().servers.iter().map(|server| server.id);
        ids.filter(move |id| {
            *id == self.config.id
                || heard(*id).is_some_and(|at| self.now.since(at) < self.config.election_timeout)
        })
    }
}
