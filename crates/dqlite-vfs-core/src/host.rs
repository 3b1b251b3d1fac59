//! Embedder: the code that embeds nodes in the program. It connects the VFS to them, and takes its messages.

use std::path::Path;
use std::sync::Arc;

use dqlite_wire::Cluster;

use crate::file::try_hold_connections;
use crate::local::node::LocalNode;
use crate::stubs::marker::try_hold_paths;
use crate::vfs::names::try_hold_names;

/// What the VFS needs for the stubs of embedded nodes.
#[derive(Clone, Copy, Debug)]
pub struct Embedder {
    /// The cluster of the node in a data directory. It must not start a node: any file may be a stub.
    pub cluster_of: fn(&Path) -> Result<Cluster, String>,
    /// The node of a data directory, if this process runs it.
    pub replica_of: fn(&Path) -> Option<Arc<LocalNode>>,
    /// Gets the messages that would go to stderr.
    pub print: fn(&str),
}

impl LocalNode {
    /// Call this when the node has stopped. Closes the connections that readers kept for position requests.
    pub fn close(&self) {
        crate::session::close_shared_connections();
    }
}

/// For a fork handler: locks the static mutexes whose data a child keeps using, or none if one is in use.
#[doc(hidden)]
pub fn try_hold_for_fork() -> Option<impl Sized> {
    Some((try_hold_names()?, try_hold_paths()?, try_hold_connections()?))
}

/// Makes the VFS the default one of the SQLite that the program links, unless `set_table` has named another. It opens
/// the stubs of embedded nodes, and no others. Further calls keep the first host.
#[cfg(feature = "linked")]
#[expect(unsafe_code, reason = "vouches for the linked functions")]
pub fn register_linked(host: Embedder) -> Result<(), String> {
    // A second caller must not return before the VFS is registered.
    static REGISTERING: std::sync::Mutex<()> = std::sync::Mutex::new(());
    let _held_even_if_poisoned = REGISTERING.lock();
    crate::base::messages::PRINT.get_or_init(|| host.print);
    crate::local::node::FIND.get_or_init(|| host.replica_of);
    crate::stubs::route::note_start(host.cluster_of);
    if crate::sqlite::table().is_none()
        // SAFETY: the linker has bound these functions for the life of the process.
        && !unsafe { crate::sqlite::set_table(crate::sqlite::Functions::linked()) }
    {
        return Err("expected one SQLite in a process, found a second one".to_owned());
    }
    match crate::vfs::register() {
        libsqlite3_sys::SQLITE_OK => Ok(()),
        code => Err(format!("SQLite refuses the VFS with error {code}")),
    }
}
