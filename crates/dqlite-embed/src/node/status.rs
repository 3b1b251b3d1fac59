//! What a handle tells about its node and the cluster.

use std::path::Path;
use std::time::Duration;

use dqlite_archive::ownership::shell_word;
use dqlite_protocol::health::Problem;
use dqlite_protocol::report::{Report, check, item};
use dqlite_wire::{Connection, Error, Server};

use super::route::Route;
use crate::archive::ArchiveState;

/// The least and the longest time for the answers of the own node.
const ANSWER_TIMEOUTS: (Duration, Duration) = (Duration::from_secs(1), Duration::from_secs(10));

const LEADER_TIMEOUT: Duration = Duration::from_secs(2);

/// The state of a node and its cluster at one moment.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Health {
    /// Whether this node does its part, as `/readyz` reports it. It can be ready while another member is down.
    pub is_ready: bool,
    /// What is wrong with this node, another member or the archive. The wording may change.
    pub problems: Vec<String>,
}

impl Health {
    /// Whether the node is ready, and no problem is known.
    #[must_use]
    pub fn is_healthy(&self) -> bool {
        self.is_ready && self.problems.is_empty()
    }
}

/// A node of the cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Member {
    /// Unique in the cluster.
    pub id: u64,
    /// `HOST:PORT`, or `@embedded` for a node without an address.
    pub address: String,
    /// The leader assigns it.
    pub role: Role,
}

/// What a member does for its cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum Role {
    /// Has the data, and votes.
    Voter,
    /// Has the data, and is ready to replace a voter.
    StandBy,
    /// Has neither data nor a vote.
    Spare,
}

/// Why the node is not ready.
pub(super) fn unready(route: &Route, limit: Duration) -> Result<Option<String>, Error> {
    Ok(unready_by(&route.own(limit.clamp(ANSWER_TIMEOUTS.0, ANSWER_TIMEOUTS.1))?.node_report()?))
}

pub(super) fn health(route: &Route, directory: &Path) -> Result<Health, Error> {
    // Only the probe finds the hanging disk of a node that is idle or alone. As for `/readyz`, a later call has its result.
    let own = route.own(ANSWER_TIMEOUTS.1)?.checked_report(check::DISK)?;
    let mut problems: Vec<_> = own.health().own.iter().map(|it| format!("this node {it}")).collect();
    match route.cluster().leader(LEADER_TIMEOUT).and_then(|it| findings_of_leader(it, &own, directory)) {
        Ok(found) => problems.extend(found),
        Err(error) => problems.push(error.to_string()),
    }
    Ok(Health { is_ready: unready_by(&own).is_none(), problems })
}

pub(super) fn leader(route: &Route) -> Result<Option<Member>, Error> {
    let (leader, members) = view(route)?;
    Ok(members.into_iter().find(|member| Some(&member.address) == leader.as_ref()))
}

pub(super) fn members(route: &Route) -> Result<Vec<Member>, Error> {
    Ok(view(route)?.1)
}

/// The leader's address, and the members.
fn view(route: &Route) -> Result<(Option<String>, Vec<Member>), Error> {
    let known = route.own(ANSWER_TIMEOUTS.1)?.servers()?;
    let ask = |mut leader: Connection| Ok((Some(leader.member_address().to_owned()), leader.servers()?));
    let (leader, servers) = route.cluster().leader(LEADER_TIMEOUT).and_then(ask).unwrap_or((None, known));
    Ok((leader, servers.into_iter().map(member).collect()))
}

fn member(Server { id, address, role }: Server) -> Member {
    let role = match role {
        dqlite_wire::Role::Voter => Role::Voter,
        dqlite_wire::Role::StandBy => Role::StandBy,
        dqlite_wire::Role::Spare => Role::Spare,
    };
    Member { id, address, role }
}

fn unready_by(report: &Report) -> Option<String> {
    report.health().unready(report.get(item::LEADER) == report.get(item::ID)).map(Problem::reason)
}

fn findings_of_leader(mut leader: Connection, own: &Report, directory: &Path) -> Result<Vec<String>, Error> {
    let (report, members) = (leader.node_report()?, leader.servers()?);
    let (health, mut found) = (report.health(), Vec::new());
    if report.get(item::ID) != own.get(item::ID) {
        found.extend(health.own.iter().map(|problem| format!("the leader {problem}")));
    }
    // Before release 6, nodes do not report the option.
    match report.get(item::PAGES).filter(|pages| pages != "write") {
        Some(pages) => {
            found.push(format!("the leader runs with --pages {pages}, and programs need --pages write"))
        }
        None if leader.has_extensions()? => {}
        None => {
            found.push("the leader is a node of the C library, which serves no pages to programs".to_owned())
        }
    }
    for (id, problem) in &health.members {
        found.extend(members.iter().find(|it| it.id == *id).map(|it| format!("{} {problem}", it.address)));
    }
    let arguments = format!(" --data {}", shell_word(&directory.to_string_lossy()));
    found.extend(ArchiveState::of([own, &report]).iter().flat_map(|it| it.problems(&arguments)));
    Ok(found)
}
