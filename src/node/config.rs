//! Settings of the core.

use std::time::Duration;

use super::snapshots::policy::SnapshotPolicy;
use super::snapshots::retention::KeepLog;
use crate::base::{NodeId, Prng, limits};
use crate::consensus;
use crate::engine::activity::ActivitySettings;
use crate::engine::proposer::PartSizes;
use crate::engine::{ConnectionId, Timeouts};
use crate::roles::RolePolicy;

/// The part of the operator's settings that the core uses unchanged.
#[derive(Clone, Copy, Debug, Default)]
pub struct CoreSettings {
    /// Limits for readers of old versions.
    pub readers: ReaderLimits,
    /// Statistics of statements, and the slow log.
    pub activity: ActivitySettings,
    /// What clients may do with pages.
    pub pages: PagesAccess,
    /// How much log is retained for feeds and archivers.
    pub keep_log: KeepLog,
    /// Whether role management keeps this node from being a voter.
    pub never_votes: bool,
    pub roles: RolePolicy,
    pub parts: PartSizes,
}

#[derive(Clone, Debug)]
pub struct CoreConfig {
    pub consensus: consensus::Config,
    pub settings: CoreSettings,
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

/// What this node lets clients do with pages. A client that may write them can write anything into a database,
/// beyond the checks of SQL.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum PagesAccess {
    #[default]
    Off,
    Read,
    Write,
}

/// Limits for the age and the memory of readers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReaderLimits {
    /// Younger readers are not interrupted.
    pub age: Duration,
    /// Limit for replaced pages per database, in bytes; a quarter of the database, where that is more.
    pub bytes: u64,
}

impl Default for ReaderLimits {
    fn default() -> Self {
        Self { age: limits::READER_AGE_MAX, bytes: limits::READER_BYTES_MAX }
    }
}
