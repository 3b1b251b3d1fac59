//! Which cluster a node belongs to. Commands and `--join` refuse servers of different clusters.

use std::fmt::{self, Display, Formatter};
use std::fs;
use std::path::Path;
use std::sync::mpsc::channel;
use std::time::{Duration, Instant};

use anyhow::bail;
use dqlite_wire::{Cluster, Error};

use crate::serve::directory::Content;
use crate::serve::log;
use crate::serve::settings::{KEPT, Settings};

/// How long a check waits for answers. A server that is silent must not hold up those that serve.
const ANSWER_TIMEOUT: Duration = Duration::from_millis(500);

/// The same before a node joins, which happens once.
const JOIN_TIMEOUT: Duration = Duration::from_secs(3);

/// Limit for the servers of one check, each of which takes a thread.
const ASKED_MAX: usize = 64;

/// The library's files with the identity; that of a recovery counts first.
const FILES: [&str; 2] = ["cluster-id-after-recover", "cluster-id"];

/// The identity of a cluster, as a node reports it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClusterId {
    pub id: String,
    origin: String,
}

impl ClusterId {
    /// The identity among the items of a report. Nodes of the C library and of earlier releases have none.
    pub fn of<'a>(item: impl Fn(&str) -> Option<&'a str>) -> Option<Self> {
        Some(Self { id: item("cluster")?.to_owned(), origin: item("cluster_origin")?.to_owned() })
    }

    /// Whether no member can have another one. An identity that a leader has assigned may still change.
    pub fn is_binding(&self) -> bool {
        self.origin != "assigned"
    }

    fn replaces_another(&self) -> bool {
        matches!(self.origin.as_str(), "restored" | "recovered")
    }
}

/// What a node knows of itself and its cluster.
struct View {
    address: String,
    id: u64,
    cluster: Option<ClusterId>,
    /// None on a spare that has never had a role.
    members: Vec<u64>,
}

impl Display for View {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        match &self.cluster {
            Some(ClusterId { id, origin }) => write!(f, "{} (cluster {id}, {origin})", self.address),
            None => write!(f, "{} (no identity)", self.address),
        }
    }
}

impl View {
    /// `None` for a node of the C library.
    fn ask(cluster: &Cluster, address: &str) -> Result<Option<Self>, Error> {
        let mut connection = cluster.connect(address)?;
        let report = if connection.has_extensions()? { connection.report()? } else { Vec::new() };
        let item =
            |name: &str| report.iter().find(|(found, _)| found == name).map(|(_, value)| value.as_str());
        let Some(id) = item("id").and_then(|id| id.parse().ok()) else { return Ok(None) };
        let members = connection.servers()?.iter().map(|server| server.id).collect();
        Ok(Some(Self { address: address.to_owned(), id, cluster: ClusterId::of(item), members }))
    }

    fn read(directory: &Path) -> Option<Self> {
        let content = Content::of(directory).ok()?;
        let line =
            FILES.iter().find_map(|name| fs::read_to_string(directory.join(name)).ok()).unwrap_or_default();
        let mut words = line.split(' ').map(str::to_owned);
        let cluster = words.next().zip(words.next()).map(|(id, origin)| ClusterId { id, origin });
        let members = content.members(directory).iter().map(|member| member.id).collect();
        Some(Self { address: directory.display().to_string(), id: content.identity()?.0, cluster, members })
    }

    /// Nodes that list each other may differ for a while after an upgrade or a recovery.
    fn is_foreign_to(&self, other: &Self) -> bool {
        let lists = |a: &Self, b: &Self| a.members.is_empty() || a.members.contains(&b.id);
        let are_strangers = !lists(self, other) || !lists(other, self);
        let is_final = |it: &ClusterId| it.is_binding() && it.origin != "recovered";
        match (&self.cluster, &other.cluster) {
            (Some(a), Some(b)) => a.id != b.id && (are_strangers || (is_final(a) && is_final(b))),
            (Some(one), None) | (None, Some(one)) => one.replaces_another() && are_strangers,
            (None, None) => false,
        }
    }
}

/// The views of the servers that answer in time, in the order of `addresses`.
fn ask_all(cluster: &Cluster, addresses: &[String], timeout: Duration) -> Vec<View> {
    let (report, reports) = channel();
    for (at, address) in addresses.iter().take(ASKED_MAX).cloned().enumerate() {
        let (cluster, report) = (cluster.clone(), report.clone());
        // Without a thread, or after the timeout, the server counts as silent.
        let _ = std::thread::Builder::new()
            .spawn(move || report.send((at, View::ask(&cluster, &address))).is_ok());
    }
    drop(report);
    let end = Instant::now() + timeout;
    let answers =
        std::iter::from_fn(|| reports.recv_timeout(end.saturating_duration_since(Instant::now())).ok());
    let mut views: Vec<_> = answers.filter_map(|(at, view)| Some((at, view.ok()??))).collect();
    views.sort_by_key(|(at, _)| *at);
    views.into_iter().map(|(_, view)| view).collect()
}

fn check_views(views: &[View]) -> anyhow::Result<()> {
    for (at, first) in views.iter().enumerate() {
        if let Some(other) = views.iter().skip(at + 1).find(|other| first.is_foreign_to(other)) {
            bail!("{other} belongs to another cluster than {first}: name the servers of one cluster only");
        }
    }
    Ok(())
}

/// Refuses a leader of another cluster than one of the given servers, and servers of different clusters.
pub fn check_leader(cluster: &Cluster, leader: &str) -> anyhow::Result<()> {
    let mut addresses = vec![leader.to_owned()];
    addresses.extend(cluster.servers().iter().filter(|server| *server != leader).cloned());
    if addresses.len() == 1 { Ok(()) } else { check_views(&ask_all(cluster, &addresses, ANSWER_TIMEOUT)) }
}

/// Refuses to join nodes of different clusters, or to start the node in `directory` with those of another one.
pub fn check_join(directory: &Path, join: &Cluster) -> anyhow::Result<()> {
    let Some(own) = View::read(directory) else {
        let views =
            if join.servers().len() > 1 { ask_all(join, join.servers(), JOIN_TIMEOUT) } else { Vec::new() };
        return check_views(&views).map_err(|error| error.context("--join"));
    };
    // If the node has joined with this list, another cluster may have taken an address of it since.
    let is_kept = Settings::read(&directory.join(KEPT), true).is_ok_and(|kept| kept.join == join.servers());
    let views = ask_all(join, join.servers(), if is_kept { ANSWER_TIMEOUT } else { JOIN_TIMEOUT });
    let Some(other) = views.iter().find(|other| own.is_foreign_to(other)) else { return Ok(()) };
    let text = format!(
        "--join: {other} belongs to another cluster than the node in {own}: to join it, empty the directory"
    );
    if !is_kept && views.iter().all(|other| own.is_foreign_to(other)) {
        bail!(text);
    }
    log::warn(format_args!("{text}; the node stays in its own cluster"));
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn view(id: u64, cluster: Option<(&str, &str)>, members: &[u64]) -> View {
        let cluster = cluster.map(|(id, origin)| ClusterId { id: id.to_owned(), origin: origin.to_owned() });
        View { address: String::new(), id, cluster, members: members.to_vec() }
    }

    #[test]
    fn members_of_one_cluster_are_never_foreign_to_each_other() {
        for (first, second, second_lists, expected) in [
            (Some(("a", "founded")), Some(("a", "founded")), &[2][..], false),
            (Some(("a", "founded")), Some(("b", "founded")), &[1, 2], true),
            (Some(("a", "founded")), Some(("b", "assigned")), &[1, 2], false),
            (Some(("a", "founded")), Some(("b", "recovered")), &[1, 2], false),
            (Some(("a", "founded")), Some(("b", "recovered")), &[2], true),
            (Some(("a", "assigned")), Some(("b", "assigned")), &[], false),
            (Some(("a", "assigned")), Some(("b", "assigned")), &[2], true),
            (None, Some(("b", "restored")), &[2], true),
            (None, Some(("b", "restored")), &[1, 2], false),
            (None, Some(("b", "founded")), &[2], false),
        ] {
            let (a, b) = (view(1, first, &[1, 2]), view(2, second, second_lists));
            assert_eq!(
                (a.is_foreign_to(&b), b.is_foreign_to(&a)),
                (expected, expected),
                "{first:?}, {second:?}"
            );
        }
    }
}
