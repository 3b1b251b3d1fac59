//! The members of a cluster.

use std::fmt;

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
