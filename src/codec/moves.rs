//! New addresses of members that the log does not have yet, after a stopped cluster was renumbered.
//!
//! Nodes dial the new addresses, and the first leader commits them. If each node appended the entry itself, as in a
//! recovery, a log that lacks acknowledged writes could win the election.

use std::collections::BTreeSet;

use dqlite_formats::cluster::moves::{self, Move};

use super::membership::{Configuration, Server};

/// The members that have moved.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Moves(Vec<Move>);

impl Moves {
    /// Decodes the file `moved-members`.
    ///
    /// # Errors
    /// Names the first malformed line.
    pub fn decode(text: &str) -> Result<Self, String> {
        moves::decode(text).map(Self)
    }

    /// The address at which this member is now.
    pub fn address<'a>(&'a self, server: &'a Server) -> &'a String {
        let found = self.0.iter().find(|it| it.id == server.id && it.old == server.address);
        found.map_or(&server.address, |it| &it.new)
    }

    /// Returns the configuration with the new addresses, or `None` if nothing changes or two members would share one.
    pub fn apply(&self, configuration: &Configuration) -> Option<Configuration> {
        let moved = |server: &Server| Server { address: self.address(server).clone(), ..server.clone() };
        let next = Configuration { servers: configuration.servers.iter().map(moved).collect() };
        let addresses: BTreeSet<&String> = next.servers.iter().map(|server| &server.address).collect();
        let is_valid = addresses.len() == next.servers.len();
        (is_valid && next != *configuration).then_some(next)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::{NodeId, Role};

    fn at(addresses: [&str; 2]) -> Configuration {
        let server = |(id, address): (u64, &str)| Server {
            id: NodeId(id),
            address: address.into(),
            role: Role::Voter,
        };
        Configuration { servers: (1..).zip(addresses).map(server).collect() }
    }

    #[test]
    fn members_move_once_even_if_they_swap_addresses() {
        let swap = Moves::decode("1\ta\tb\n2\tb\ta\n").unwrap();
        assert_eq!(swap.apply(&at(["a", "b"])), Some(at(["b", "a"])));
        assert_eq!(swap.apply(&at(["b", "a"])), None);
        assert_eq!(Moves::decode("1\ta\tb\n").unwrap().apply(&at(["a", "b"])), None, "it is taken");
    }
}
