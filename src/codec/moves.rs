//! New addresses of members that the log does not have yet, after a stopped cluster was renumbered.
//!
//! Nodes dial the new addresses, and the first leader commits them. An entry that each node appended by itself, as in
//! a recovery, could give the election to a log that lacks acknowledged writes.

use std::collections::BTreeSet;

use super::membership::{Configuration, Server};
use crate::base::NodeId;

/// For each member that has moved: its id, the address in the log, and the new one.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Moves(Vec<(NodeId, String, String)>);

impl Moves {
    /// Decodes lines with these three fields, separated by tabs.
    ///
    /// # Errors
    /// Names the first line of another form.
    pub fn decode(text: &str) -> Result<Self, String> {
        let decode = |line: &str| match line.split('\t').collect::<Vec<_>>()[..] {
            [id, old, new] if !new.is_empty() && !new.contains('\0') => {
                Some((NodeId(id.parse().ok()?), old.to_owned(), new.to_owned()))
            }
            _ => None,
        };
        let wrong =
            |at: usize| format!("line {}: an id, an old and a new address expected, between tabs", at + 1);
        let moves = text.lines().enumerate().map(|(at, line)| decode(line).ok_or_else(|| wrong(at)));
        moves.collect::<Result<_, _>>().map(Self)
    }

    /// The address at which this member is now.
    #[must_use]
    pub fn address<'a>(&'a self, server: &'a Server) -> &'a String {
        let found = self.0.iter().find(|(id, old, _)| *id == server.id && *old == server.address);
        found.map_or(&server.address, |(.., new)| new)
    }

    /// The configuration with the new addresses; `None` if it has them, or two members would share one.
    #[must_use]
    pub fn apply(&self, configuration: &Configuration) -> Option<Configuration> {
        let moved = |server: &Server| Server { address: self.address(server).clone(), ..server.clone() };
        let next = Configuration { servers: configuration.servers.iter().map(moved).collect() };
        let addresses: BTreeSet<&String> = next.servers.iter().map(|server| &server.address).collect();
        let is_valid = addresses.len() == next.servers.len();
        Some(next).filter(|next| is_valid && next != configuration)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::Role;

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

    #[test]
    fn a_line_of_another_form_is_named() {
        for line in ["", "x\ta\tb", "1\ta", "1\ta\t", "1\ta\tb\tc", "1\ta\tb\0"] {
            assert!(
                Moves::decode(&format!("1\ta\tb\n{line}\n")).unwrap_err().starts_with("line 2: "),
                "{line}"
            );
        }
    }
}
