//! Checks the given addresses that are not in the member list. Each may be an alias of a member, or belong to a clone.

use dqlite_formats::protocol::report::{Report, item};
use dqlite_wire::Cluster;

use super::member::Member;

/// The answers at one such address.
pub struct Unlisted {
    address: String,
    report: Report,
    /// The ID and the address of the leader that it names.
    leader: Option<(u64, String)>,
}

impl Unlisted {
    /// Returns `None` if nothing answers, which is not a problem: lists often name machines that are gone.
    pub fn ask(cluster: &Cluster, address: &str) -> Option<Self> {
        let mut connection = cluster.connect(address).ok()?;
        let report = connection.node_report().ok()?;
        let leader = connection.leader().ok()?;
        Some(Self { address: address.to_owned(), report, leader })
    }

    fn is_rival_of(&self, leader: &Member) -> bool {
        self.leader.as_ref().is_some_and(|(id, address)| {
            let leads = self.report.get(item::ID).map_or(*address == self.address, |own| own == *id);
            leads && (*id, address) != (leader.server.id, &leader.server.address)
        })
    }

    /// The ID that it shares with another running node of its cluster.
    fn shared_id(&self, other: &Report) -> Option<u64> {
        let name = |report: &Report| (report.get(item::ID), report.get(item::CLUSTER));
        let is_clone =
            name(&self.report) == name(other) && self.report.get(item::INSTANCE) != other.get(item::INSTANCE);
        if is_clone { other.get(item::ID) } else { None }
    }
}

/// The servers that have the ID of another one, or that lead too. The leader is the first member.
pub fn problems(servers: &[Unlisted], members: &[Member]) -> Vec<String> {
    let problem = |(at, server): (usize, &Unlisted)| {
        let listed = members.iter().filter_map(|it| Some((&it.server.address, it.answer.as_ref().ok()?)));
        let mut others = listed.chain(servers.iter().take(at).map(|it| (&it.address, &it.report)));
        let address = &server.address;
        match others.find_map(|(other, report)| Some((other, server.shared_id(report)?))) {
            Some((other, id)) => Some(format!(
                "{address} and {other} are both node {id}: one runs on a copy of the other's directory"
            )),
            None => {
                server.is_rival_of(members.first()?).then(|| format!("{address} says that it leads, too"))
            }
        }
    };
    servers.iter().enumerate().filter_map(problem).collect()
}

#[cfg(test)]
mod tests {
    use dqlite_wire::{Role, Server};

    use super::*;

    #[test]
    fn clones_and_second_leaders_are_told_from_other_names_of_a_member() {
        let new = &[("id", "1"), ("instance", "7")][..];
        let old = &[("id", "1")][..];
        for (first, second, named, expected) in [
            (new, new, "a", None),
            (old, old, "a", None),
            (&[], &[], "a", None),
            (new, &[("id", "2"), ("instance", "8")], "a", None),
            (new, &[("id", "1"), ("instance", "8")], "a", Some("b and a are both node 1")),
            (old, old, "b", Some("b says that it leads, too")),
            (&[], &[], "b", Some("b says that it leads, too")),
        ] {
            let server = Server { id: 1, address: "a".to_owned(), role: Role::Voter };
            let leader = Member::new(server, Ok(first.iter().copied().collect()));
            let report = second.iter().copied().collect();
            let other = Unlisted { address: "b".to_owned(), report, leader: Some((1, named.to_owned())) };
            let found = problems(&[other], &[leader]);
            assert_eq!(found.first().and_then(|it| it.split(':').next()), expected, "{second:?}");
        }
    }
}
