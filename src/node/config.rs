//! Settings of the core.

use std::time::Duration;

use super::snapshots::policy::SnapshotPolicy;
use crate::base::{NodeId, Prng, limits};
use crate::consensus;
use crate::engine::{ConnectionId, Timeouts};

#[derive(Clone, Debug)]
pub struct CoreConfig {
    pub consensus: consensus::Config,
    pub failure_domain: u64,
    pub snapshots: SnapshotPolicy,
    pub timeouts: Timeouts,
    pub page_size: u32,
    /// SQLite's version number, for the first page of new databases.
    pub sqlite_version: u32,
    /// Identifies the loaded SQLite extensions, for reports.
    pub sqlite_extensions: Option<&'static str>,
}

impl CoreConfig {
    pub(super) fn id(&self) -> NodeId {
        self.consensus.id
    }

    /// A random number that stands for this run of the node.
    pub(super) fn run(&self) -> u64 {
        Prng::new(!self.consensus.seed).next_u64()
    }

    /// The ID of a connection for administrators. Each run counts from a random number of 12 digits, so that an ID from another
    /// node or an earlier run finds no connection.
    pub(super) fn public_id(&self, conn: ConnectionId) -> u64 {
        (100_000_000_000 + self.run() % 800_000_000_000).wrapping_add(conn.0)
    }

    /// How old a follower's data may be and still count as current.
    pub(super) fn read_age_max(&self) -> Duration {
        self.consensus.election_timeout * limits::READ_AGE_MAX_ELECTION_TIMEOUTS
    }
}
