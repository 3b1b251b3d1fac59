//! Where peers are reached. Requests go to the address in the configuration, unless the member has moved. Answers go to
//! the address that the asking node gave when it connected.

use std::collections::BTreeMap;

use super::replica::RaftReplica;
use crate::base::{NodeId, limits};
use crate::codec::membership::{Configuration, Server};
use crate::codec::moves::Moves;
use crate::codec::peer::Message;

/// The addresses that the configuration does not have.
#[derive(Debug, Default)]
pub(super) struct Addresses {
    /// The addresses that connected nodes gave for their answers.
    callers: BTreeMap<NodeId, String>,
    /// New addresses of members that the configuration may not have yet.
    moves: Moves,
}

impl Addresses {
    /// Stores the address to which this peer wants its answers.
    pub(super) fn note_caller(&mut self, from: NodeId, address: &str) {
        if self.callers.get(&from).is_some_and(|known| known == address) {
            return;
        }
        if self.callers.len() >= limits::CALLERS_MAX {
            self.callers.clear();
        }
        self.callers.insert(from, address.to_owned());
    }

    /// The address that this peer gave when it connected.
    pub(super) fn of_caller(&self, id: NodeId) -> Option<&String> {
        self.callers.get(&id)
    }

    /// The address at which this member is now.
    pub(super) fn of_member<'a>(&'a self, server: &'a Server) -> &'a String {
        self.moves.address(server)
    }

    /// The address for this message to node `to`.
    pub(super) fn of_receiver(
        &self,
        members: &Configuration,
        to: NodeId,
        message: &Message,
    ) -> Option<String> {
        let caller = match message {
            Message::AppendResult(_) | Message::VoteResult(_) => self.of_caller(to),
            _ => None,
        };
        caller.or_else(|| members.get(to).map(|server| self.of_member(server))).cloned()
    }

    pub(super) fn set_moves(&mut self, moves: Moves) {
        self.moves = moves;
    }

    pub(super) fn has_moves(&self) -> bool {
        self.moves != Moves::default()
    }

    /// Drops the moves if the committed configuration has their addresses, or an only member's own address supersedes
    /// them. Returns whether they were dropped.
    pub(super) fn end_moves(&mut self, replica: &RaftReplica) -> bool {
        let have_ended = match replica.configuration().servers.as_slice() {
            [only] if only.id == replica.id() => true,
            servers => servers.iter().all(|server| *self.of_member(server) == server.address),
        };
        let ends = have_ended && !replica.configurations().is_pending();
        if ends {
            self.moves = Moves::default();
        }
        ends
    }

    /// Returns a configuration with the current addresses, if the one in force is outdated. A node substitutes its own
    /// address only if it is the sole member, since other members may deliberately reach it at a different one.
    pub(super) fn corrected(&self, replica: &RaftReplica) -> Option<Configuration> {
        match replica.configuration().servers.as_slice() {
            [member] if member.id == replica.id() => {
                let moved = Server { address: replica.config().address.clone(), ..member.clone() };
                (moved != *member).then(|| Configuration { servers: vec![moved] })
            }
            _ => self.moves.apply(replica.configuration()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_known_caller_displaces_nobody_from_a_full_table() {
        let mut addresses = Addresses::default();
        let ids = || (1..).map(NodeId).take(limits::CALLERS_MAX);
        ids().for_each(|id| addresses.note_caller(id, "address"));
        addresses.note_caller(NodeId(1), "address");
        assert!(ids().all(|id| addresses.of_caller(id).is_some()));
    }
}
