//! The library's operations on the directory of a stopped node.

use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use anyhow::{anyhow, bail};
pub use dqlite::admin::inspect::{Subject, dropped_writes};
use dqlite::admin::{self, AdminError, Node, NodeId, SettingValues};

use super::{LOCK, Member, names};

/// The node with this identity, whose data are in `directory`.
pub fn node(id: NodeId, address: &str, directory: &Path, settings: &SettingValues) -> anyhow::Result<Node> {
    let (node, failure) =
        Node::create_with(id, Some(address.as_bytes()), Some(directory.as_os_str().as_bytes()), settings);
    failure.map(reason).map_or(Ok(node), Err)
}

/// Fails if a node that takes no lock, such as one of cowsql, is seen to write the directory's log.
pub fn check_no_unlocked_writer(directory: &Path) -> anyhow::Result<()> {
    if let Some(pid) = admin::unlocked_writer(directory) {
        bail!("{} is in use by process {pid}: stop it first", directory.display());
    }
    Ok(())
}

/// Turns an error of the library into a message for users.
pub fn reason(failure: AdminError) -> anyhow::Error {
    anyhow!(failure.reason())
}

/// Returns whether the node could start with this directory, and the findings with their descriptions. `id` is 0 if
/// unknown.
pub fn inspect(directory: &Path, id: u64) -> (bool, Vec<(Subject, String)>) {
    let mut found = Vec::new();
    let starts = admin::inspect::inspect(directory, NodeId(id), |subject, text| found.push((subject, text)));
    (starts, found)
}

/// The members in the directory's log, which may be damaged.
pub fn members(directory: &Path) -> anyhow::Result<Vec<Member>> {
    let members =
        admin::inspect::members(directory).map_err(|text| anyhow!("{}: {text}", directory.display()))?;
    Ok(members.iter().map(Member::of_stored).collect())
}

/// Whether a node has run here, even one that has no log yet.
pub fn has_run(directory: &Path) -> bool {
    [LOCK, "metadata1", "metadata2"].iter().any(|name| directory.join(name).exists())
}

/// A subdirectory with a node, as in the container image and in LXD's `database`.
pub fn node_below(directory: &Path) -> Option<PathBuf> {
    let below = names(directory).unwrap_or_default().into_iter().map(|name| directory.join(name));
    below.filter(|path| has_run(path)).min()
}

/// The error of `command` for a directory without a node.
pub fn no_node(directory: &Path, command: &str) -> String {
    let hint = node_below(directory).map(|path| format!(": {command} {} instead", path.display()));
    format!("{} has no node{}", directory.display(), hint.unwrap_or_default())
}
