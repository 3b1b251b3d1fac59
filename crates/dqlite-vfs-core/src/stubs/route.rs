//! The way from a target to its cluster.

use std::path::Path;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use dqlite_os::access::file::AccessFile;
use dqlite_wire::{Cluster, Connection, Error};

use super::local_access;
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
            None => local_access::cluster(directory).map_err(|error| error.to_string())?,
        };
        return Ok((cluster, false));
    }
    let (connector, only_reads) = target.certificate.clone().or_environment().connector()?;
    Ok((Cluster::new(connector, &target.servers), only_reads))
}

/// Opens the database on the first leader that is found within `limit`.
pub fn open_on_leader(cluster: &Cluster, database: &str, limit: Duration) -> Result<Connection, Error> {
    let mut leader = cluster.leader(limit)?;
    if !leader.has_extensions()? {
        let text = format!(
            "the leader at {} is a server of the C library, which serves no pages to programs",
            leader.address()
        );
        return Err(Error::Invalid(text));
    }
    leader.open(database)?;
    Ok(leader)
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

    /// Also true if no node ran either time.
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

#[cfg(test)]
mod tests {
    use super::{Path, Target, cluster};

    #[test]
    fn without_a_running_node_the_error_says_what_to_start() {
        let target = Target::parse("dqlite://@../app", Path::new("/a/databases")).unwrap();
        assert!(cluster(&target).is_err_and(|error| error.contains("embeds the node")));
    }
}
