//! Readiness: whether a node does its part for the cluster, so that an operator may stop the next one.

use super::Targets;
use crate::base::health::{Problem, ProblemKind};
use crate::base::{NodeId, Role};

/// The members of a cluster and their roles.
pub type MemberRoles = Vec<(NodeId, Role)>;

/// The largest targets assumed for a leader that reports none. They are those of go-dqlite.
const ASSUMED_TARGET_MAX: i32 = 3;

/// A leader's answer to a node that asks for the members.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Listed {
    pub members: MemberRoles,
    /// The leader's targets, or `None` if it does not report them.
    pub targets: Option<Targets>,
    /// The leader names this node as the replacement of a voter that is down, or may be.
    pub is_replacement: bool,
}

/// How far the leader's entries have reached a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Replication {
    /// It knows no leader.
    NoLeader,
    /// It lacks committed entries, or has heard nothing for a while.
    Behind,
    /// It has applied what was committed a moment ago, or serves as the leader.
    CaughtUp,
}

/// What a node knows of its own place in the cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Readiness {
    pub id: NodeId,
    pub replication: Replication,
    /// The members according to the node's own log. A spare gets no entries, so this may be empty or outdated.
    pub members: MemberRoles,
    /// `None` if it does not manage roles.
    pub targets: Option<Targets>,
    /// Whether the node may become a voter.
    pub may_vote: bool,
}

impl Readiness {
    /// Checks that the node has a leader, is caught up, and waits for no promotion. `listed` is the leader's
    /// last answer, if the node asks for one and reached it.
    ///
    /// # Errors
    /// The reason why the node is not ready.
    pub fn check(&self, listed: Option<&Listed>) -> Result<(), Problem> {
        let caught_up = self.replication == Replication::CaughtUp;
        let members = match listed {
            Some(listed) if !caught_up => &listed.members,
            _ => &self.members,
        };
        // Use the leader's targets, since only the leader promotes. With higher ones, this node would wait until it
        // leads.
        let targets = self.targets.map(|own| match listed {
            None => own,
            Some(listed) => listed.targets.unwrap_or(Targets {
                voters: own.voters.min(ASSUMED_TARGET_MAX),
                standbys: own.standbys.min(ASSUMED_TARGET_MAX),
            }),
        });
        let role = members.iter().find(|(id, _)| *id == self.id).map(|(_, role)| *role);
        let count = |role| members.iter().filter(|(_, found)| *found == role).count();
        let lacks = |role| targets.is_some_and(|targets| count(role) < targets.of(role));
        let is_replacement = self.may_vote && listed.is_some_and(|it| it.is_replacement);
        // Until the old voter is demoted, it raises the majority.
        let has_surplus = targets.is_some_and(|targets| count(Role::Voter) > targets.of(Role::Voter));
        match role {
            None if members.is_empty() => Err(ProblemKind::NoCluster.into()),
            None => Err(ProblemKind::NotMember.into()),
            Some(Role::Voter | Role::StandBy) if self.replication == Replication::Behind => {
                Err(ProblemKind::Behind.into())
            }
            Some(Role::Voter | Role::StandBy) if !caught_up => Err(ProblemKind::NoLeader.into()),
            Some(Role::Spare) if !caught_up && listed.is_none() => Err(ProblemKind::NoLeader.into()),
            Some(Role::StandBy | Role::Spare) if self.may_vote && lacks(Role::Voter) => {
                Err(ProblemKind::AwaitsRole.with(Role::Voter.name()))
            }
            Some(role) if is_replacement && (role != Role::Voter || has_surplus) => {
                Err(ProblemKind::AwaitsRole.with(Role::Voter.name()))
            }
            Some(Role::Spare) if lacks(Role::StandBy) => {
                Err(ProblemKind::AwaitsRole.with(Role::StandBy.name()))
            }
            Some(Role::Voter | Role::StandBy | Role::Spare) => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::Replication::{Behind, CaughtUp, NoLeader};
    use super::*;

    /// Parses the roles of servers 1, 2 and so on: `v` is a voter, `s` a stand-by, `p` a spare.
    fn members(text: &str) -> MemberRoles {
        let role = |letter| match letter {
            'v' => Role::Voter,
            's' => Role::StandBy,
            _ => Role::Spare,
        };
        (1..).map(NodeId).zip(text.chars().map(role)).collect()
    }

    #[test]
    fn a_node_is_ready_when_it_is_caught_up_and_has_its_role() {
        for (replication, own, listed, expected) in [
            (CaughtUp, "v", None, Ok(())),
            (CaughtUp, "svvv", None, Ok(())),
            // Its log is newer than the list.
            (CaughtUp, "vvv", Some("pvv"), Ok(())),
            (Behind, "vvv", Some("vvv"), Err("it has not caught up with a leader")),
            (Behind, "svvv", None, Err("it has not caught up with a leader")),
            (NoLeader, "vvv", Some("vvv"), Err("it knows no leader")),
            (CaughtUp, "svv", None, Err("it waits to become a voter")),
            (CaughtUp, "pvv", None, Err("it waits to become a voter")),
            // Spares know only what the leader answers.
            (NoLeader, "", Some("pvvvs"), Ok(())),
            (NoLeader, "", Some("pvv"), Err("it waits to become a voter")),
            (NoLeader, "", Some("pvvv"), Err("it waits to become a stand-by")),
            (NoLeader, "", Some("svvv"), Err("it knows no leader")),
            (NoLeader, "", None, Err("it has not heard from a cluster")),
            (Behind, "pvvvs", None, Err("it knows no leader")),
            // It was replaced while it was down.
            (NoLeader, "vvvsp", Some("pvvvs"), Ok(())),
        ] {
            let targets = Some(Targets { voters: 3, standbys: 1 });
            let node =
                Readiness { id: NodeId(1), replication, members: members(own), targets, may_vote: true };
            assert_eq!(
                node.check(
                    listed.map(|it| Listed { members: members(it), targets, is_replacement: false }).as_ref()
                )
                .map_err(|it| it.reason()),
                expected.map_err(str::to_owned),
                "{replication:?} {own} {listed:?}"
            );
        }
    }

    #[test]
    fn a_removed_node_is_not_ready_and_one_without_targets_waits_for_no_role() {
        let node = Readiness {
            id: NodeId(2),
            replication: CaughtUp,
            members: members("vs"),
            targets: None,
            may_vote: true,
        };
        assert_eq!(node.check(None), Ok(()));
        let node = Readiness { replication: Behind, ..node };
        let listed = Listed { members: members("v"), targets: None, is_replacement: false };
        assert_eq!(node.check(Some(&listed)), Err(ProblemKind::NotMember.into()));
    }

    #[test]
    fn a_replacement_is_ready_once_the_old_voter_has_lost_its_vote() {
        let targets = Some(Targets { voters: 3, standbys: 1 });
        for (roles, may_vote, ready) in [
            ("svvv", true, false),
            ("pvvvs", true, false),
            ("vvvv", true, false),
            ("vvvp", true, true),
            ("svvv", false, true),
        ] {
            let listed = Listed { members: members(roles), targets, is_replacement: true };
            let node = Readiness {
                id: NodeId(1),
                replication: CaughtUp,
                members: members(roles),
                targets,
                may_vote,
            };
            assert_eq!(node.check(Some(&listed)).is_ok(), ready, "{roles}");
        }
    }

    #[test]
    fn a_node_waits_only_for_a_role_that_its_leader_will_give() {
        let voters = |voters| Some(Targets { voters, standbys: 1 });
        for (own, leaders, ready) in
            [(5, voters(3), true), (5, None, true), (5, voters(5), false), (3, voters(5), false)]
        {
            let members = members("svvv");
            let listed = Listed { members: members.clone(), targets: leaders, is_replacement: false };
            let node = Readiness {
                id: NodeId(1),
                replication: CaughtUp,
                members,
                targets: voters(own),
                may_vote: true,
            };
            assert_eq!(node.check(Some(&listed)).is_ok(), ready, "{own}, {leaders:?}");
        }
    }
}
