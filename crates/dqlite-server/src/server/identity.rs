//! Which cluster a node belongs to, and whether two nodes are copies of one.

use std::path::Path;
use std::sync::mpsc::channel;
use std::time::{Duration, Instant};

use dqlite_formats::cluster::names::{CLUSTER_ID, CLUSTER_ID_AFTER_RECOVER};
use dqlite_formats::cluster::{BOOTSTRAP_IDS, ClusterIdentity, ClusterView, NodeId, Relation};
use dqlite_os::threads::Builder;
use dqlite_wire::{Cluster, NodeView};

use crate::directory::{Content, Member};
use crate::files::text_file;
use crate::messages::log;

/// Limit for the servers of one check, each of which takes a thread.
const ASKED_MAX: usize = 64;

/// What the stopped node in this directory knows of its cluster.
pub fn read_view(directory: &Path) -> Option<NodeView> {
    let content = Content::of(directory).ok()?;
    view_of(directory, &content, &content.members(directory))
}

/// As [`read_view`], for a caller that has already read the directory's content and members.
pub fn view_of(directory: &Path, content: &Content, members: &[Member]) -> Option<NodeView> {
    // The identity written by a recovery takes precedence.
    let text = [CLUSTER_ID_AFTER_RECOVER, CLUSTER_ID]
        .iter()
        .find_map(|name| text_file::read(&directory.join(name)).ok());
    let view = ClusterView {
        id: NodeId(content.identity()?.0),
        identity: text.and_then(|text| ClusterIdentity::of_file(&text)),
        members: members.iter().map(Member::stored).collect(),
    };
    Some(NodeView::new(directory.display().to_string(), view))
}

/// The views of the servers that answer in time, in the order of `addresses`.
pub fn ask_all(cluster: &Cluster, addresses: &[String], timeout: Duration) -> Vec<NodeView> {
    let (report, reports) = channel();
    for (at, address) in addresses.iter().take(ASKED_MAX).cloned().enumerate() {
        let cluster = cluster.clone();
        let report = report.clone();
        let ask = move || cluster.connect(&address).and_then(|mut connection| NodeView::ask(&mut connection));
        // Without a thread, or after the timeout, the server counts as silent.
        let _ = Builder::default().spawn(move || report.send((at, ask())).is_ok());
    }
    drop(report);
    let end = Instant::now() + timeout;
    let answers =
        std::iter::from_fn(|| reports.recv_timeout(end.saturating_duration_since(Instant::now())).ok());
    let mut views: Vec<_> = answers.filter_map(|(at, view)| Some((at, view.ok()??))).collect();
    views.sort_by_key(|(at, _)| *at);
    views.into_iter().map(|(_, view)| view).collect()
}

/// Whether `other` is the same node under another address. A second route to this process lists the same address.
pub fn is_duplicate(own: &NodeView, other: &NodeView) -> bool {
    let address =
        |of: &NodeView| of.view.members.iter().find(|it| it.id == of.view.id).map(|it| it.address.clone());
    is_same_node(own, other) && address(own).zip(address(other)).is_some_and(|(ours, theirs)| ours != theirs)
}

pub fn warn_of_duplicate(other: &NodeView) {
    log::warn(format_args!(
        "the node at {} has this node's ID, so one of the two runs on a copy of the other's directory. Keep the one with \
         the right data; stop the other, move its directory away, and start it again to join",
        other.place
    ));
}

pub fn is_same_node(own: &NodeView, other: &NodeView) -> bool {
    own.view.id == other.view.id
        && match own.view.relation(&other.view) {
            Relation::Same => true,
            // The first nodes of all clusters have the same ID.
            Relation::Unknown => !BOOTSTRAP_IDS.contains(&own.view.id),
            Relation::Foreign | Relation::Successor | Relation::Predecessor => false,
        }
}
