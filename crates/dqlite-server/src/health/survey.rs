//! One round of questions to all servers, and the problems that their answers show.

use std::collections::BTreeSet;
use std::thread;

use dqlite_formats::protocol::health::ProblemKind;
use dqlite_formats::protocol::report::{check, item};
use dqlite_os::threads::Builder;
use dqlite_wire::{Cluster, FoundLeader, Role, Server, together};

use super::member::Member;
use super::unlisted::{self, Unlisted};
use super::{Options, agreement, checks, expiry, silent, statements};
use crate::archive::ArchiveState;
use crate::connect;

pub struct Survey {
    /// The leader's address, if it was found. It is then the first member.
    pub leader: Option<String>,
    pub members: Vec<Member>,
    unlisted: Vec<Unlisted>,
    /// The error if one of the given addresses belongs to another cluster.
    foreign_server: Option<String>,
    /// The connection options to append to suggested commands.
    arguments: String,
    local_files: Vec<String>,
}

impl Survey {
    /// Queries the leader first, so that entries committed during the survey do not make other members appear to lag.
    pub fn ask(
        cluster: &Cluster,
        options: &Options,
        leader: Option<FoundLeader>,
        servers: &[Server],
    ) -> Self {
        let (leader, foreign_server) = leader.map_or((None, None), |it| (Some(it.connection), it.foreign));
        let address = leader.as_ref().map(|leader| leader.member_address().to_owned());
        let is_leader = |server: &Server| Some(&server.address) == address.as_ref();
        let (first, others): (Vec<Server>, Vec<Server>) = servers.iter().cloned().partition(is_leader);
        let is_unlisted = |given: &&String| {
            leader.as_ref().is_some_and(|it| it.address() != *given)
                && others.iter().all(|it| it.address != **given)
        };
        let given: Vec<_> = cluster.servers().iter().filter(is_unlisted).collect();
        let mut members = Vec::from_iter(
            first.into_iter().zip(leader).map(|(it, leader)| Member::of(it, Ok(leader), options.is_brief)),
        );
        let report = members.first().and_then(|leader| leader.answer.clone().ok()).unwrap_or_default();
        let heard = report.get(item::IN_CONTACT);
        let is_silent =
            |it: &Server| it.role != Role::Spare && heard.as_ref().is_some_and(|ids| !ids.contains(&it.id));
        let unlisted = thread::scope(|scope| {
            let ask = || together(&given, |it| Unlisted::ask(cluster, it));
            let asking =
                if given.is_empty() { None } else { Builder::default().spawn_scoped(scope, ask).ok() };
            members.extend(together(&others, |it| {
                if options.is_brief && is_silent(it) {
                    return Member::new(it.clone(), Err("the leader has no contact with it".to_owned()));
                }
                if options.is_brief {
                    return silent::ask(cluster, servers, it);
                }
                Member::of(it.clone(), connect::member(cluster, servers, it), false)
            }));
            asking
                .map_or_else(ask, |thread| thread.join().unwrap_or_default())
                .into_iter()
                .flatten()
                .collect()
        });
        agreement::mark_foreign(&mut members);
        members.iter_mut().for_each(|member| member.compare(&report));
        Self {
            leader: address,
            members,
            unlisted,
            foreign_server: foreign_server.map(|it| it.to_string()),
            arguments: options.arguments.clone(),
            local_files: options.directory.as_deref().map(checks::local_files).unwrap_or_default(),
        }
    }

    /// Asks the voting followers to connect to each other, as they must when the leader stops.
    pub fn check_links(&mut self) {
        let followers = self.members.iter_mut().skip(1).filter(|it| it.server.role == Role::Voter);
        together(followers, |member| member.ask_again(check::LINKS));
    }

    pub fn archives(&self) -> Vec<ArchiveState> {
        ArchiveState::of(
            self.members
                .iter()
                .filter(|member| member.foreign.is_none())
                .filter_map(|member| member.answer.as_ref().ok()),
        )
    }

    /// Describes the outage if writes do not commit. A follower's view can be old, so it counts only under a leader of the C
    /// library, which does not watch its commits.
    pub fn stalled_commits(&self) -> Option<String> {
        let leader = self.leader.as_ref().and(self.members.first());
        let watching = leader.filter(|it| it.get(item::ID).is_some());
        let witnesses = watching.map_or(self.members.as_slice(), std::slice::from_ref);
        let is_stalled = witnesses.iter().any(|it| it.serves() && it.has(ProblemKind::NoCommits));
        is_stalled.then(|| "writes do not commit: more than half of the voters must store them".to_owned())
    }

    /// The lasting problems, which repeating the survey would not clear.
    pub fn problems(&self) -> Vec<String> {
        let members = &self.members;
        let mut sorted: Vec<_> = members.iter().collect();
        sorted.sort_by_key(|it| (it.server.role, &it.server.address));
        let mut problems: Vec<String> = sorted.into_iter().flat_map(Member::problems).collect();
        problems.extend(checks::failed_verifications(members));
        problems.extend(statements::problems(members));
        problems.extend(checks::missing_pages(members, self.leader.as_deref()));
        problems.extend(self.local_files.iter().cloned());
        problems.extend(expiry::problems(members));
        problems.extend(checks::different_extensions(members, self.leader.as_deref()));
        problems.extend(
            self.archives().iter().flat_map(|it| it.problems(&self.arguments)).collect::<BTreeSet<_>>(),
        );
        if members.iter().filter(|member| member.server.role == Role::Voter).count() == 2 {
            problems.push("two voters: the cluster stops if either fails; let another node join".to_owned());
        }
        // A given server that is not a member may be left over from an earlier cluster.
        if let Some(foreign_server) = &self.foreign_server
            && members.iter().all(|it| it.foreign.is_none())
        {
            problems.push(foreign_server.clone());
        }
        problems
    }

    /// The problems that a healthy cluster also shows for a moment after a start, an election or a change of members.
    pub fn transient_problems(&self) -> Vec<String> {
        if self.leader.is_none() {
            return Vec::new();
        }
        let mut problems = agreement::disagreements(&self.members);
        problems.extend(self.archives().iter().filter_map(ArchiveState::transient_problem));
        let found = self.members.iter().filter_map(Member::transient_problem);
        for problem in found.chain(unlisted::problems(&self.unlisted, &self.members)) {
            if !problems.contains(&problem) {
                problems.push(problem);
            }
        }
        problems
    }
}

#[cfg(test)]
mod tests {
    use dqlite_formats::protocol::report::Report;

    use super::*;

    fn is_down(leader: &[(&str, &str)]) -> bool {
        let member = |id: u64, items: &[(&str, &str)]| {
            let server = Server { id, address: id.to_string(), role: Role::Voter };
            Member::new(server, Ok(Report::from_iter(items.iter().copied())))
        };
        let survey = Survey {
            leader: Some("1".to_owned()),
            members: vec![member(1, leader), member(2, &[("problems", "no_commits")])],
            unlisted: Vec::new(),
            foreign_server: None,
            arguments: String::new(),
            local_files: Vec::new(),
        };
        survey.stalled_commits().is_some()
    }

    #[test]
    fn a_follower_reports_an_outage_only_for_a_leader_that_cannot() {
        assert!(is_down(&[]));
        assert!(!is_down(&[("id", "1")]));
        assert!(is_down(&[("id", "1"), ("problems", "no_commits")]));
    }
}
