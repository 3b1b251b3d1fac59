//! Which cluster a node belongs to. `--join` refuses servers of different clusters.

use std::path::Path;
use std::sync::mpsc::channel;
use std::time::{Duration, Instant};

use anyhow::{Context, bail};
use dqlite_cluster::names::{CLUSTER_ID, CLUSTER_ID_AFTER_RECOVER};
use dqlite_cluster::{ClusterIdentity, ClusterView, NodeId};
use dqlite_wire::{Cluster, NodeView};

use super::copies;
use crate::directory::{Content, Member};
use crate::files::text_file;
use crate::messages::log;
use crate::settings::{KEPT, Settings};

/// Limit for the servers of one check, each of which takes a thread.
const ASKED_MAX: usize = 64;

/// How long a check waits for answers. A server that is silent must not hold up those that serve.
const ANSWER_TIMEOUT: Duration = Duration::from_millis(500);

/// The same before a node joins, which happens once.
const JOIN_TIMEOUT: Duration = Duration::from_secs(3);

/// What the stopped node in this directory knows of its cluster.
pub fn read_view(directory: &Path) -> Option<NodeView> {
    let content = Content::of(directory).ok()?;
    // The identity of a recovery counts first.
    let text = [CLUSTER_ID_AFTER_RECOVER, CLUSTER_ID]
        .iter()
        .find_map(|name| text_file::read(&directory.join(name)).ok());
    let view = ClusterView {
        id: NodeId(content.identity()?.0),
        identity: text.and_then(|text| ClusterIdentity::of_file(&text)),
        members: content.members(directory).iter().map(Member::stored).collect(),
    };
    Some(NodeView::new(directory.display().to_string(), view))
}

/// Refuses to join nodes of different clusters, or to start the node in `directory` with those of another one.
pub fn check_join(directory: &Path, join: &Cluster) -> anyhow::Result<()> {
    let Some(own) = read_view(directory) else {
        let views =
            if join.servers().len() > 1 { ask_all(join, join.servers(), JOIN_TIMEOUT) } else { Vec::new() };
        return NodeView::check_one_cluster(&views).context("--join");
    };
    // If the node has joined with this list, another cluster may have taken an address of it since.
    let is_kept = Settings::read(&directory.join(KEPT), true).is_ok_and(|kept| kept.join == join.servers());
    let views = ask_all(join, join.servers(), if is_kept { ANSWER_TIMEOUT } else { JOIN_TIMEOUT });
    views.iter().filter(|other| copies::is_duplicate(&own, other)).for_each(copies::warn_of_duplicate);
    let Some(other) = views.iter().find(|other| own.is_foreign_to(other)) else { return Ok(()) };
    let text = format!(
        "--join: {other} belongs to another cluster than the node in {own}: to keep this node's data, leave out \
         --join; to join, move the directory away"
    );
    if !is_kept && views.iter().all(|other| own.is_foreign_to(other)) {
        bail!(text);
    }
    log::warn(format_args!("{text}; the node stays in its own cluster"));
    Ok(())
}

/// The views of the servers that answer in time, in the order of `addresses`.
pub fn ask_all(cluster: &Cluster, addresses: &[String], timeout: Duration) -> Vec<NodeView> {
    let (report, reports) = channel();
    for (at, address) in addresses.iter().take(ASKED_MAX).cloned().enumerate() {
        let (cluster, report) = (cluster.clone(), report.clone());
        let ask = move || cluster.connect(&address).and_then(|mut connection| NodeView::ask(&mut connection));
        // Without a thread, or after the timeout, the server counts as silent.
        let _ = std::thread::Builder::new().spawn(move || report.send((at, ask())).is_ok());
    }
    drop(report);
    let end = Instant::now() + timeout;
    let answers =
        std::iter::from_fn(|| reports.recv_timeout(end.saturating_duration_since(Instant::now())).ok());
    let mut views: Vec<_> = answers.filter_map(|(at, view)| Some((at, view.ok()??))).collect();
    views.sort_by_key(|(at, _)| *at);
    views.into_iter().map(|(_, view)| view).collect()
}
