//! Whether the members agree on who they are, on their cluster, on the leader and on the members.

use dqlite_formats::cluster::{ClusterIdentity, NodeId, Relation};
use dqlite_formats::protocol::health::ProblemKind;
use dqlite_formats::protocol::report::item;
use dqlite_wire::{Role, Server};

use super::member::Member;

/// Marks the members at whose addresses a node of another cluster answers. The leader comes first.
pub fn mark_foreign(members: &mut [Member]) {
    let identity = |member: &Member| Some((member.cluster()?, NodeId(member.server.id)));
    let own = members.iter().find_map(identity);
    for member in members {
        let other = identity(member).zip(own.as_ref()).filter(|((theirs, them), (ours, me))| {
            ClusterIdentity::relation((Some(ours), *me), (Some(theirs), *them)) == Relation::Foreign
        });
        member.foreign = match (other, member.get(item::ID)) {
            (Some(((theirs, _), (own, _))), _) => {
                Some(format!("belongs to another cluster: to {}, not to {}", theirs.id, own.id))
            }
            (None, Some(id)) if id != member.server.id => Some(format!(
                "is node {id}, not node {}: it is new, or belongs to another cluster",
                member.server.id
            )),
            (None, _) => None,
        };
    }
}

/// Describes where members disagree with the leader, which is the first member. A brief disagreement is normal after a
/// change.
pub fn disagreements(members: &[Member]) -> Vec<String> {
    let Some(leader) = members.first() else { return Vec::new() };
    let own = members.iter().find_map(Member::cluster);
    let listed: Vec<&Server> = members.iter().map(|member| &member.server).collect();
    let disagreement = |member: &Member| {
        if member.foreign.is_some() {
            return None;
        }
        let view = member.view.as_ref()?;
        if let Some(theirs) = member.cluster()
            && let Some(own) = &own
            && theirs.id != own.id
        {
            return Some(format!("has the cluster identity {}, not {}", theirs.id, own.id));
        }
        // A spare gets no updates from the leader; a stand-by of the C library names no leader.
        let role = member.server.role;
        let named = member.get(item::LEADER).or(view.leader).filter(|id| *id != 0);
        let is_silent = role == Role::StandBy && member.get(item::LEADER).is_none();
        match named {
            Some(id) if id == member.server.id && id != leader.server.id => {
                Some("says that it leads, too".to_owned())
            }
            _ if role == Role::Spare || member.has(ProblemKind::CatchingUp) => None,
            Some(id) if id != leader.server.id => Some(format!("follows another leader, node {id}")),
            None if !is_silent => Some("knows no leader".to_owned()),
            _ if view.servers.len() != listed.len()
                || !view.servers.iter().all(|it| listed.contains(&it)) =>
            {
                let servers = view
                    .servers
                    .iter()
                    .map(|it| format!("{} ({})", it.address.escape_debug(), it.role.name()));
                Some(format!(
                    "lists other members than the leader: {}",
                    servers.collect::<Vec<_>>().join(", ")
                ))
            }
            _ => None,
        }
    };
    members.iter().filter_map(|it| Some(format!("{} {}", it.server.address, disagreement(it)?))).collect()
}

/// Describes the outage if at most half of the voters serve, which a leader takes seconds to notice. Voters in `heard`
/// count as serving even if they cannot be reached from here.
pub fn lost_majority(members: &[Member], heard: &[u64]) -> Option<String> {
    let voters = || members.iter().filter(|member| member.server.role == Role::Voter);
    let all = voters().count();
    let serving =
        voters().filter(|it| it.serves() || (it.answer.is_err() && heard.contains(&it.server.id))).count();
    (2 * serving <= all)
        .then(|| format!("{serving} of {all} voters can be reached, and more than half are needed"))
}

#[cfg(test)]
mod tests {
    use dqlite_formats::cluster::{ClusterId, Origin, REPORT_ITEM};

    use super::super::member::View;
    use super::*;

    fn record(id: u64, origin: Origin) -> String {
        ClusterIdentity::new(ClusterId(id), origin).encode()
    }

    fn server(id: u64, role: Role) -> Server {
        Server { id, address: format!("host{id}"), role }
    }

    /// Two voters and a third member of this role, which reports these items in place of the usual ones.
    fn three(role: Role, items: &[(&str, &str)]) -> Vec<Member> {
        let servers = vec![server(1, Role::Voter), server(2, Role::Voter), server(3, role)];
        let member = |server: &Server| {
            let id = server.id.to_string();
            let cluster = record(0xa, Origin::Founded);
            let usual = [("id", id.as_str()), ("leader", "1"), (REPORT_ITEM, &cluster)];
            let report = usual.iter().chain(items.iter().filter(|_| server.id == 3));
            let answer = Ok(report.map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect());
            let view = Some(View { leader: None, servers: servers.clone() });
            let mut member = Member::new(server.clone(), answer);
            member.view = view;
            member
        };
        let mut members: Vec<Member> = servers.iter().map(member).collect();
        mark_foreign(&mut members);
        members
    }

    #[test]
    fn each_difference_is_named_and_a_spare_need_not_know_the_leader() {
        for (role, items, expected) in [
            (Role::Voter, &[][..], ""),
            (Role::Spare, &[("leader", "2")], ""),
            (Role::Spare, &[("leader", "3")], "host3 says that it leads, too"),
            (Role::StandBy, &[("leader", "2")], "host3 follows another leader, node 2"),
            (Role::Voter, &[("leader", "0")], "host3 knows no leader"),
            (
                Role::Spare,
                &[(REPORT_ITEM, record(0xb, Origin::Assigned).as_str())],
                "host3 has the cluster identity 000000000000000b, not 000000000000000a",
            ),
        ] {
            assert_eq!(disagreements(&three(role, items)).concat(), expected);
        }
        let mut members = three(Role::Voter, &[]);
        members[2].view.as_mut().unwrap().servers.truncate(1);
        assert_eq!(disagreements(&members), ["host3 lists other members than the leader: host1 (voter)"]);
    }

    #[test]
    fn a_member_of_a_recovery_is_foreign_only_if_the_recovery_left_out_the_leader() {
        let before = ClusterIdentity::new(ClusterId(0xa), Origin::Founded);
        for (survivors, is_foreign) in [([1, 3], false), ([2, 3], true)] {
            let line = ClusterIdentity::recovered(Some(&before), &survivors.map(NodeId), |_| ClusterId(0xb))
                .encode();
            assert_eq!(three(Role::Voter, &[(REPORT_ITEM, &line)])[2].foreign.is_some(), is_foreign);
        }
    }

    #[test]
    fn a_voter_of_another_cluster_is_no_part_of_the_majority() {
        for item in [(REPORT_ITEM, record(0xb, Origin::Founded).as_str()), ("id", "9")] {
            let mut members = three(Role::Voter, &[item]);
            assert!(members[2].foreign.as_ref().is_some_and(|text| text.contains("another cluster")));
            assert_eq!(lost_majority(&members, &[]), None);
            members[1].answer = Err("refused".to_owned());
            assert!(lost_majority(&members, &[]).unwrap().starts_with("1 of 3 voters"));
        }
    }
}
