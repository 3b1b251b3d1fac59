//! The identity and the members of a cluster, and the small files in which a data directory records them.
//!
//! The library, `dqlite-node` and the client share these formats, and the one rule for "is this another cluster?":
//! [`ClusterIdentity::relation`]. This crate does no I/O.

mod identity;
pub mod moves;
mod relation;
pub mod server_files;

use std::fmt;

pub use identity::{ClusterId, ClusterIdentity, Origin, REPORT_ITEM, Relation, SURVIVORS_MAX};
pub use relation::{ClusterView, PeerAdmission};

/// The names of the files. No release of the C library reads or deletes the first five.
pub mod names {
    /// The socket and the token for local access, while the node runs.
    pub const ACCESS: &str = "dqlite-access";
    /// The members before a recovery, and how to undo it. No release of go-dqlite reads or deletes it either.
    pub const BEFORE_RECOVER: &str = "cluster-before-recover.yaml";
    /// The identity of the node's cluster.
    pub const CLUSTER_ID: &str = "cluster-id";
    /// The identity that a recovery has made, until a node starts with it.
    pub const CLUSTER_ID_AFTER_RECOVER: &str = "cluster-id-after-recover";
    /// New addresses of members, until the log has them.
    pub const MOVED_MEMBERS: &str = "moved-members";
    /// The page file of a node with a memory budget. No release of the C library reads or deletes it.
    pub const PAGES: &str = "pages";
    /// The address and the id of a managed server.
    pub const SERVER_INFO: &str = "server-info";
    /// The members that a managed server last knew.
    pub const NODE_STORE: &str = "node-store";
}

/// The id of a node in the cluster; 0 means none.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct NodeId(pub u64);

impl fmt::Display for NodeId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.0)
    }
}

/// The two ids whose node bootstraps a cluster of its own when its directory is new.
pub const BOOTSTRAP_IDS: [NodeId; 2] = [NodeId(1), NodeId(0x2dc1_7185_8c31_55be)];

/// The role of a node in the cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Role {
    /// Stores the log and votes.
    Voter,
    /// Stores the log and does not vote.
    StandBy,
    /// Neither stores the log nor votes.
    Spare,
}

impl Role {
    /// Its name for people, and in metrics.
    pub fn name(self) -> &'static str {
        match self {
            Self::Voter => "voter",
            Self::StandBy => "stand-by",
            Self::Spare => "spare",
        }
    }
}

/// A server of a cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Member {
    pub id: NodeId,
    pub address: Vec<u8>,
    pub role: Role,
}
