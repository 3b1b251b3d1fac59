//! What the library does with the directory of a node that does not run.

use std::os::unix::ffi::OsStrExt;
use std::path::Path;

use anyhow::anyhow;
pub use dqlite::admin::inspect::Subject;
use dqlite::admin::{self, AdminError, Node, NodeId, SettingValues};

/// The node with this identity, whose data are in `directory`.
pub fn node(id: NodeId, address: &str, directory: &Path, settings: &SettingValues) -> anyhow::Result<Node> {
    let (node, failure) =
        Node::create_with(id, Some(address.as_bytes()), Some(directory.as_os_str().as_bytes()), settings);
    failure.map(reason).map_or(Ok(node), Err)
}

/// A failure of the library, for users of the program.
pub fn reason(failure: AdminError) -> anyhow::Error {
    anyhow!(failure.reason())
}

/// Whether a node with this id, or 0 if it is not known, could start with the directory; and what it would find there,
/// each with a text for people.
pub fn inspect(directory: &Path, id: u64) -> (bool, Vec<(Subject, String)>) {
    let mut found = Vec::new();
    let starts = admin::inspect::inspect(directory, NodeId(id), |subject, text| found.push((subject, text)));
    (starts, found)
}
