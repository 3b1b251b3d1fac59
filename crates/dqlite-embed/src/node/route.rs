//! How the VFS and a handle reach the cluster. Each dial goes through the directory's local access, so it needs no
//! certificate, and works after a takeover and in a forked child.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use dqlite::admin::LocalNode;
use dqlite_os::dial::Dialed;
use dqlite_server::connect::local::ThroughNode;
use dqlite_server::directory::Content;
use dqlite_server::messages::log;
use dqlite_server::settings::addresses::NO_ADDRESS;
use dqlite_wire::{Cluster, Connection, Connector, Error, Role, Stream};

use super::fork;

/// Makes the program's SQLite open stubs.
pub fn register() -> Result<(), String> {
    dqlite_vfs_core::record_sockets_with(|socket| dqlite_server::connect::sockets::record(socket));
    dqlite_vfs_core::set_page_checksum(dqlite::admin::page_checksum);
    dqlite_vfs_core::register_linked(dqlite_vfs_core::Embedder {
        cluster_of: |directory| Ok(Route::to(directory).cluster()),
        replica_of: fork::node_of,
        print: |text| log::warn(text),
    })
}

#[derive(Clone)]
pub struct Route {
    directory: PathBuf,
    dial_limit: Duration,
    own: String,
    /// Further members to ask for the leader.
    others: Vec<String>,
}

impl Route {
    pub fn to(directory: &Path) -> Self {
        // If the directory cannot be read, each dial reports that.
        let content = Content::of(directory).unwrap_or(Content::Nothing);
        let own = content.identity().map_or(NO_ADDRESS, |(_, address)| address).to_owned();
        let mut members = content.members(directory);
        // A voter or stand-by can name the other members, so the stored list is needed only for a spare.
        if members.iter().any(|it| it.address == own && it.stored().role != Role::Spare) {
            members.clear();
        }
        members.sort_by_key(|it| it.role);
        let others = members.into_iter().map(|it| it.address).filter(|it| *it != own).collect();
        Self { directory: directory.to_owned(), dial_limit: Duration::MAX, own, others }
    }

    /// This route with a timeout for each dial, which bounds the delay caused by a machine that is switched off.
    pub fn with_dial_limit(&self, dial_limit: Duration) -> Self {
        Self { dial_limit, ..self.clone() }
    }

    pub fn own_address(&self) -> &str {
        &self.own
    }

    fn connector(&self) -> Arc<dyn Connector> {
        let node = ThroughNode(LocalNode::at(&self.directory, &self.own));
        Arc::new(Dialer { node, directory: self.directory.clone(), limit: self.dial_limit })
    }

    pub fn cluster(&self) -> Cluster {
        let servers = [std::slice::from_ref(&self.own), &self.others].concat();
        Cluster::new(self.connector(), &servers).with_brief_check()
    }

    /// Connects to the directory's node, with a deadline of `limit` from now.
    pub fn own(&self, limit: Duration) -> Result<Connection, Error> {
        Connection::connect(&self.connector(), &self.own, Instant::now() + limit)
    }
}

struct Dialer {
    node: ThroughNode,
    limit: Duration,
    directory: PathBuf,
}

impl Connector for Dialer {
    fn connect(&self, address: &str, timeout: Duration) -> io::Result<Box<dyn Stream>> {
        self.dial(address, timeout)?.or_timeout()
    }

    fn dial(&self, address: &str, timeout: Duration) -> io::Result<Dialed<Box<dyn Stream>>> {
        self.node.dial(address, timeout.min(self.limit)).map_err(|error| {
            // Without a handle, this process will not restart the node. `InvalidData` then aborts the search for a
            // leader.
            if fork::has_handle(&self.directory) {
                // A process in another container may have been the first to take over.
                dqlite_server::connect::containers::request_socket_file(&self.directory);
                error
            } else if error.kind() == io::ErrorKind::ResourceBusy {
                error
            } else {
                io::Error::new(io::ErrorKind::InvalidData, error)
            }
        })
    }

    fn local_member(&self) -> Option<&str> {
        Some(self.node.0.address())
    }
}
