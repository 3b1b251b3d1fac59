//! Connects to the cluster of a target.

use std::io;
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use dqlite_formats::protocol::OLDEST_PEER_RELEASE;
use dqlite_os::access::file::AccessFile;
use dqlite_os::access::{caller, stored_members};
use dqlite_os::dial::Dialed;
use dqlite_wire::{Cluster, Connection, Connector, Error, Socket, Stream, prepare_client};

use super::target::Target;

type ClusterOf = fn(&Path) -> Result<Cluster, String>;

static CLUSTER_OF: OnceLock<ClusterOf> = OnceLock::new();

/// How many handles of nodes the host has started.
static STARTS: AtomicU64 = AtomicU64::new(0);

/// The host has started a handle.
#[cfg(feature = "linked")]
pub fn note_start(cluster_of: ClusterOf) {
    CLUSTER_OF.get_or_init(|| cluster_of);
    STARTS.fetch_add(1, Ordering::Release);
}

/// False in `libdqlitevfs.so`.
pub fn has_host() -> bool {
    CLUSTER_OF.get().is_some()
}

/// The target's cluster, and whether it allows only reads.
pub fn cluster(target: &Target) -> Result<(Cluster, bool), String> {
    if let Some(directory) = &target.directory {
        let cluster = match CLUSTER_OF.get() {
            Some(cluster_of) => cluster_of(directory)?,
            None => local_cluster(directory).map_err(|error| error.to_string())?,
        };
        return Ok((cluster, false));
    }
    let (connector, only_reads) = target.certificate.clone().or_environment().connector()?;
    Ok((Cluster::new(connector, &target.servers), only_reads))
}

/// Opens the database on the first leader that is found within `limit`.
pub fn open_on_leader(cluster: &Cluster, database: &str, limit: Duration) -> Result<Connection, Error> {
    let mut leader = cluster.leader(limit)?;
    check_release(&mut leader)?;
    leader.open_as_program(database)?;
    Ok(leader)
}

/// Refuses a leader that may lack a part of the pages request, so that nothing else has to ask what it supports.
fn check_release(leader: &mut Connection) -> Result<(), Error> {
    let found = match leader.release()? {
        Some(release) if release >= u64::from(OLDEST_PEER_RELEASE) => return Ok(()),
        Some(release) => format!("release {release}"),
        None if leader.has_extensions()? => "an earlier one".to_owned(),
        None => {
            return Err(Error::Invalid(format!(
                "the leader at {} is a server of the C library, which serves no pages to programs",
                leader.address()
            )));
        }
    };
    Err(Error::Invalid(format!(
        "the leader at {}: expected release {OLDEST_PEER_RELEASE} or later, found {found}. Upgrade the nodes before their \
         programs",
        leader.address()
    )))
}

/// One run of a target's embedded node. A connection to the leader outlives a follower, and the next node at the same
/// path may belong to another cluster.
#[derive(Clone)]
pub struct NodeRun {
    /// The random name of its access socket; empty for a target with servers, and `None` while no node runs.
    name: Option<String>,
    /// [`STARTS`] before the name was read.
    starts: u64,
}

impl NodeRun {
    pub fn of(target: &Target) -> Self {
        let starts = STARTS.load(Ordering::Acquire);
        let read = |directory| Some(AccessFile::read(directory).ok()?.0.socket);
        Self { starts, name: target.directory.as_deref().map_or(Some(String::new()), read) }
    }

    pub fn is_same_as(&self, other: &Self) -> bool {
        self.name.is_some() && self.has_name_of(other)
    }

    /// Whether the socket names are equal. Unlike [`Self::is_same_as`], this is true if no node was running
    /// either time.
    pub fn has_name_of(&self, other: &Self) -> bool {
        self.name == other.name
    }

    /// Whether this process has started another node at the path since.
    pub fn is_replaced(&mut self, target: &Target) -> bool {
        if self.starts == STARTS.load(Ordering::Acquire) {
            return false;
        }
        let run = Self::of(target);
        let is_same = run.is_same_as(self);
        if is_same {
            *self = run;
        }
        !is_same
    }
}

/// The cluster of the node that runs in the directory, for a program that does not embed that node, such as
/// one under `dqlite-run`.
fn local_cluster(directory: &Path) -> io::Result<Cluster> {
    let stopped =
        || format!("no node runs in {}: start the program that embeds the node", directory.display());
    let own = caller::open(directory)?.ok_or_else(|| io::Error::other(stopped()))?.1.address;
    // Read the stored members, because a spare cannot list the others.
    let others = stored_members::read(directory).into_iter().map(|it| it.0).filter(|it| *it != own);
    let servers: Vec<_> = std::iter::once(own.clone()).chain(others).collect();
    Ok(Cluster::new(Arc::new(LocalConnector { directory: directory.to_owned(), own }), &servers))
}

struct LocalConnector {
    directory: PathBuf,
    own: String,
}

impl Connector for LocalConnector {
    fn connect(&self, address: &str, timeout: Duration) -> io::Result<Box<dyn Stream>> {
        self.dial(address, timeout)?.or_timeout()
    }

    fn dial(&self, address: &str, timeout: Duration) -> io::Result<Dialed<Box<dyn Stream>>> {
        caller::connect(&self.directory, &self.own, address, timeout)?.and_then(|socket| {
            let socket = TcpStream::from(socket);
            // A Unix socket has no IP address, and no options of TCP.
            if socket.local_addr().is_ok() {
                prepare_client(&socket)?;
            }
            Ok(Box::new(Socket::from(socket)) as Box<dyn Stream>)
        })
    }

    fn local_member(&self) -> Option<&str> {
        Some(&self.own)
    }
}

#[cfg(test)]
mod tests {
    use super::{Path, Target, cluster};

    #[test]
    fn without_a_running_node_the_error_says_what_to_start() {
        let target = Target::parse("dqlite://@../app", Path::new("/a/databases")).unwrap();
        assert!(cluster(&target).is_err_and(|error| error.contains("embeds the node")));
    }
}
