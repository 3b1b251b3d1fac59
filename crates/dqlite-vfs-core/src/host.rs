//! Host: the code that embeds nodes in the program. It connects the VFS to them, and takes its messages.

use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use dqlite_wire::Cluster;

/// What the VFS needs for the stubs of embedded nodes.
#[derive(Clone, Copy, Debug)]
pub struct Host {
    /// The cluster of the node in a data directory. It must not start a node: any file may be a stub.
    pub cluster_of: fn(&Path) -> Result<Cluster, String>,
    /// The node of a data directory, if this process runs it.
    pub replica_of: fn(&Path) -> Option<Arc<crate::OwnNode>>,
    /// Gets the messages that would go to stderr.
    pub print: fn(&str),
}

static HOST: OnceLock<Host> = OnceLock::new();

static STARTS: AtomicU64 = AtomicU64::new(0);

/// How often the host has registered, which it does after each start of a handle.
pub fn starts() -> u64 {
    STARTS.load(Ordering::Acquire)
}

/// `None` in `libdqlitevfs.so`.
pub fn get() -> Option<&'static Host> {
    HOST.get()
}

/// Makes the VFS the default one of the SQLite that the program links, unless `set_table` has named another. It opens
/// the stubs of embedded nodes, and no others. Further calls keep the first host.
#[cfg(feature = "linked")]
#[expect(unsafe_code, reason = "vouches for the linked functions")]
pub fn register_linked(host: Host) -> Result<(), String> {
    // A second caller must not return before the VFS is registered.
    static REGISTERING: std::sync::Mutex<()> = std::sync::Mutex::new(());
    let _held_even_if_poisoned = REGISTERING.lock();
    HOST.get_or_init(|| host);
    STARTS.fetch_add(1, Ordering::Release);
    // SAFETY: the linker has bound these functions for the life of the process.
    if crate::sqlite::table().is_none() && !unsafe { crate::set_table(crate::Functions::linked()) } {
        return Err("one SQLite in a process expected, found a second one".to_owned());
    }
    match crate::register() {
        libsqlite3_sys::SQLITE_OK => Ok(()),
        code => Err(format!("SQLite refuses the VFS with error {code}")),
    }
}
