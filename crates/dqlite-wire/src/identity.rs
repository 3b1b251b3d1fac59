//! Which cluster a server belongs to.

use std::fmt;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use dqlite_formats::cluster::{ClusterId, ClusterView, Member, NodeId};
use dqlite_formats::protocol::report::item;

use crate::cluster::Cluster;
use crate::codec::Server;
use crate::connection::Connection;
use crate::error::Error;

/// How long [`OneCluster`] waits for one server, and for all. An unresponsive server must not delay access to a working
/// cluster.
const ANSWER_TIMEOUT: Duration = Duration::from_millis(400);
const CHECK_TIMEOUT: Duration = Duration::from_secs(1);
const NEAR_TIMEOUT: Duration = Duration::from_millis(5);

/// Refuses a list of servers that belong to different clusters. It starts no thread.
#[derive(Clone, Debug, Default)]
pub(crate) struct OneCluster {
    /// The cluster of the last leader that was accepted: `Some(None)` for one without an identity. Clones share it.
    accepted: Arc<Mutex<Option<Option<ClusterId>>>>,
    /// Whether [`answer_timeout`] applies.
    is_brief: bool,
}

impl OneCluster {
    pub(crate) fn brief() -> Self {
        Self { is_brief: true, ..Self::default() }
    }

    /// Checks the servers of `cluster` against its `leader`, and returns the refusal if one is foreign. No server is
    /// asked if the leader's cluster was accepted before: a failover does not wait for the server that failed.
    pub(crate) fn check(&self, cluster: &Cluster, leader: &mut Connection) -> Result<Option<Error>, Error> {
        let mut others: Vec<&String> =
            cluster.servers().iter().filter(|it| *it != leader.address()).collect();
        if others.is_empty() {
            return Ok(None);
        }
        let began = Instant::now();
        let mut own = NodeView::ask(leader)?;
        let id = own.as_ref().and_then(|own| Some(own.view.identity.as_ref()?.id));
        let accepted = || self.accepted.lock().unwrap_or_else(PoisonError::into_inner);
        if own.is_some() && *accepted() == Some(id) {
            return Ok(None);
        }
        others.retain(|server| !own.as_ref().is_some_and(|own| own.is_in_contact(server)));
        let brief = answer_timeout(others.len(), cluster.servers().len(), began.elapsed());
        let timeout = if self.is_brief { brief } else { ANSWER_TIMEOUT };
        let end = Instant::now() + CHECK_TIMEOUT;
        let ask = |server: &String| {
            let now = Instant::now();
            if now >= end {
                return None;
            }
            NodeView::ask(&mut cluster.connect_until(server, end.min(now + timeout)).ok()?).ok()?
        };
        let views: Vec<NodeView> = others.into_iter().filter_map(ask).collect();
        if own.as_ref().is_some_and(|own| views.iter().any(|other| own.is_foreign_to(other))) {
            // One of them may have joined meanwhile.
            own = NodeView::ask(leader)?.or(own);
        }
        let has_view = own.is_some();
        let refusal = NodeView::check_one_cluster(&own.into_iter().chain(views).collect::<Vec<_>>()).err();
        if has_view && refusal.is_none() {
            *accepted() = Some(id);
        }
        Ok(refusal)
    }
}

/// How long to wait for each of the `others` that are not in contact with the leader, out of `listed` servers.
///
/// Only one cluster can contain a majority of the list, so clients that find such a cluster cannot be split between
/// two. In that case they wait just long enough for a server with the leader's latency, since a frozen machine would
/// otherwise delay every new connection.
fn answer_timeout(others: usize, listed: usize, leader_took: Duration) -> Duration {
    if 2 * others < listed { (3 * leader_took).clamp(NEAR_TIMEOUT, ANSWER_TIMEOUT) } else { ANSWER_TIMEOUT }
}

/// A node, and what it knows of its cluster.
#[derive(Clone, Debug)]
pub struct NodeView {
    /// The node's address or directory.
    pub place: String,
    pub view: ClusterView,
    /// The members that respond to this node, if it is the leader and reports them.
    in_contact: Option<Vec<NodeId>>,
}

impl NodeView {
    /// A node that was not asked, such as a stopped one.
    pub fn new(place: String, view: ClusterView) -> Self {
        Self { place, view, in_contact: None }
    }

    /// Asks a server. `None` for a node of the C library, and for one that has no cluster yet.
    pub fn ask(connection: &mut Connection) -> Result<Option<Self>, Error> {
        let report = connection.node_report()?;
        let Some(id) = report.get(item::ID).map(NodeId) else { return Ok(None) };
        let identity = report.get(item::CLUSTER_RECORD);
        let in_contact = report.get(item::IN_CONTACT).map(|ids| ids.into_iter().map(NodeId).collect());
        let members = connection.servers()?.into_iter().map(member).collect();
        Ok(Some(Self {
            place: connection.address().to_owned(),
            view: ClusterView { id, identity, members },
            in_contact,
        }))
    }

    /// Whether the two nodes belong to different clusters.
    pub fn is_foreign_to(&self, other: &Self) -> bool {
        self.view.is_foreign_to(&other.view)
    }

    /// Fails if two of the nodes belong to different clusters.
    pub fn check_one_cluster(views: &[Self]) -> Result<(), Error> {
        match Self::find_strangers(views) {
            Some((first, other)) => Err(Error::Invalid(format!(
                "{other} belongs to another cluster than {first}: name the servers of one cluster only"
            ))),
            None => Ok(()),
        }
    }

    /// Two of the nodes that belong to different clusters.
    pub fn find_strangers(mut views: &[Self]) -> Option<(&Self, &Self)> {
        while let Some(first) = views.split_off_first() {
            if let Some(other) = views.iter().find(|other| first.is_foreign_to(other)) {
                return Some((first, other));
            }
        }
        None
    }

    /// Whether this leader knows that the server at `address` is its member.
    fn is_in_contact(&self, address: &str) -> bool {
        let answers = |id| self.in_contact.as_ref().is_none_or(|ids| ids.contains(&id));
        self.view.members.iter().any(|it| it.address == address.as_bytes() && answers(it.id))
    }
}

impl fmt::Display for NodeView {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.view.identity {
            Some(identity) => {
                write!(f, "{} (cluster {}, {})", self.place, identity.id, identity.origin.name())
            }
            None => write!(f, "{} (no identity)", self.place),
        }
    }
}

fn member(Server { id, address, role }: Server) -> Member {
    Member { id: NodeId(id), address: address.into_bytes(), role }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::answer_timeout;

    #[test]
    fn a_silent_server_costs_little_if_the_leader_hears_most_of_the_list() {
        for (others, listed, leader_ms, expected_ms) in
            [(1, 3, 0, 5), (2, 5, 20, 60), (1, 3, 900, 400), (1, 2, 0, 400), (2, 3, 0, 400)]
        {
            let timeout = answer_timeout(others, listed, Duration::from_millis(leader_ms));
            assert_eq!(timeout, Duration::from_millis(expected_ms), "{others} of {listed}");
        }
    }
}
