//! The health, leader and members that a handle reports.

use std::path::Path;
use std::time::Duration;

use dqlite_archive::ownership::shell_word;
use dqlite_formats::protocol::health::Problem;
use dqlite_formats::protocol::report::{Report, item};
use dqlite_formats::settings::ARCHIVE;
use dqlite_server::archive::ArchiveState;
use dqlite_server::health;
use dqlite_server::settings::{KEPT, Settings};
use dqlite_wire::{Connection, Error, Server};

use super::route::Route;

/// The minimum and maximum timeout for responses of the local node.
const ANSWER_TIMEOUTS: (Duration, Duration) = (Duration::from_secs(1), Duration::from_secs(10));

const LEADER_TIMEOUT: Duration = Duration::from_secs(2);

/// The state of a node and its cluster at one moment.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Health {
    /// Whether this node is ready to serve, as `/readyz` reports it. It can be ready while another member is down.
    pub is_ready: bool,
    /// What is wrong with this node, another member or the archive. The wording may change.
    pub problems: Vec<String>,
}

impl Health {
    /// Whether the node is ready, and no problem is known.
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
    /// The role that the leader has assigned.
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
    Ok(unready_reason(&route.own(limit.clamp(ANSWER_TIMEOUTS.0, ANSWER_TIMEOUTS.1))?.node_report()?))
}

/// Whether the first check of an archive has no result yet.
pub(super) fn is_archive_unchecked(route: &Route, directory: &Path, limit: Duration) -> Result<bool, Error> {
    let stored = Settings::read(&directory.join(KEPT), true).unwrap_or_default();
    let has_archiver = stored.options.text(&ARCHIVE).is_some_and(|it| it != "off");
    let is_unchecked = |report: &Report| match ArchiveState::of([report]).as_slice() {
        // A new archive is unknown until its archiver's first report.
        [] => has_archiver,
        archives => archives.iter().any(|it| it.transient_problem().is_some()),
    };
    let own = route.own(limit)?.node_report()?;
    if !is_unchecked(&own) {
        return Ok(false);
    }
    // A restarted follower learns of an earlier check only with the archiver's next report.
    let leads = own.get(item::LEADER) == own.get(item::ID);
    Ok(leads || is_unchecked(&route.with_dial_limit(limit).cluster().leader(limit)?.node_report()?))
}

pub(super) fn health(route: &Route, directory: &Path) -> Result<Health, Error> {
    let unready = unready(route, ANSWER_TIMEOUTS.1)?;
    let arguments = format!(" --data {}", shell_word(&directory.to_string_lossy()));
    let options = health::Options {
        patience: LEADER_TIMEOUT,
        arguments,
        directory: Some(directory.to_owned()),
        is_brief: true,
    };
    let status = health::Status::ask(&route.with_dial_limit(LEADER_TIMEOUT).cluster(), &options);
    let own = format!("{} ", route.own_address());
    let reword =
        |text: &String| text.strip_prefix(&own).map_or_else(|| text.clone(), |it| format!("this node {it}"));
    let mut problems: Vec<_> = status.problems.iter().map(reword).collect();
    if problems.is_empty() {
        problems.extend(unready.iter().map(|reason| format!("this node is not ready: {reason}")));
    }
    Ok(Health { is_ready: unready.is_none(), problems })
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

fn unready_reason(report: &Report) -> Option<String> {
    report.health().unready(report.get(item::LEADER) == report.get(item::ID)).map(Problem::reason)
}
