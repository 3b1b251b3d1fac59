//! Which cluster a node belongs to. `--join` refuses servers of different clusters.

use std::path::Path;
use std::time::Duration;

use anyhow::bail;
use dqlite_cluster::names::{CLUSTER_ID, CLUSTER_ID_AFTER_RECOVER};
use dqlite_cluster::{ClusterIdentity, ClusterView, NodeId};
use dqlite_wire::{Cluster, NodeView};

use crate::connect::identity::{ANSWER_TIMEOUT, ask_all, check_views};
use crate::directory::{Content, Member};
use crate::files::text_file;
use crate::settings::{KEPT, Settings};
use crate::terminal::log;

/// How long to wait for answers before a node joins, which happens once.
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
        return check_views(&views).map_err(|error| error.context("--join"));
    };
    // If the node has joined with this list, another cluster may have taken an address of it since.
    let is_kept = Settings::read(&directory.join(KEPT), true).is_ok_and(|kept| kept.join == join.servers());
    let views = ask_all(join, join.servers(), if is_kept { ANSWER_TIMEOUT } else { JOIN_TIMEOUT });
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
