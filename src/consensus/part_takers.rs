//! Which peers take transactions in parts, as their last connections have said.
//!
//! A peer that has not connected yet counts as taking them, so that a member which is down does not raise the memory
//! that the others need. If it then turns out not to, it gets a snapshot in place of the parts.

use std::collections::BTreeMap;

use crate::base::{NodeId, Role, limits};
use crate::codec::membership::Configuration;
use crate::codec::peer::TakesParts;

#[derive(Debug, Default)]
pub(super) struct PartTakers(BTreeMap<NodeId, TakesParts>);

impl PartTakers {
    pub(super) fn handle_connected(&mut self, id: NodeId, takes: TakesParts, members: &Configuration) {
        // Any peer may claim any ID, and a member may connect before this node knows of it.
        if self.0.len() >= limits::CALLERS_MAX {
            self.0.retain(|id, _| members.get(*id).is_some());
        }
        self.0.insert(id, takes);
    }

    pub(super) fn refuses(&self, id: NodeId) -> bool {
        self.0.get(&id) == Some(&TakesParts::Never)
    }

    /// The member that takes the fewest transactions in parts, among those that get entries and have connected.
    pub(super) fn least(
        &self,
        members: &Configuration,
        promoted: Option<NodeId>,
    ) -> Option<(TakesParts, NodeId)> {
        let followers = members.servers.iter().filter(|it| it.role != Role::Spare || Some(it.id) == promoted);
        followers.filter_map(|it| Some((*self.0.get(&it.id)?, it.id))).min()
    }
}
