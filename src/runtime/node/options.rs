//! The options with which a node starts.

use std::num::NonZero;
use std::path::PathBuf;
use std::time::Duration;

use super::PAGE_BYTES;
use crate::base::{NodeId, Prng};
use crate::consensus;
use crate::node::CoreConfig;
use crate::node::snapshots::policy::SnapshotPolicy;
use crate::runtime::net::connector::Connector;
use crate::runtime::os::clock;
use crate::runtime::settings::Settings;

/// Settings of a node. The C API changes them before the start; `admin::config` checks the values.
#[derive(Clone, Debug)]
pub struct NodeOptions {
    pub id: NodeId,
    /// The address under which other nodes and clients reach this node.
    pub address: String,
    pub directory: PathBuf,
    /// Time between two heartbeats.
    pub heartbeat: Duration,
    /// The election timeout; each node picks a random value between this and twice this.
    pub election_timeout: Duration,
    /// Reported by the DESCRIBE request.
    pub failure_domain: u64,
    /// When snapshots are taken, and how much log is kept.
    pub snapshots: SnapshotPolicy,
    /// Unit of writes to the log, in bytes.
    pub block_size: u64,
    /// Whether damaged segments may be put aside at start.
    pub auto_recovery: bool,
    /// Whether snapshots are compressed.
    pub compression: bool,
    /// The value of `dqlite_node_set_busy_timeout`, if it was called.
    pub busy_timeout: Option<Duration>,
    /// How many long statements of a similar cost usually run at once. `None`: one for each processor.
    pub long_statements: Option<NonZero<usize>>,
    /// Whether the library manages roles.
    pub role_management: bool,
    /// How many voters role management aims at.
    pub target_voters: i32,
    /// How many stand-bys role management aims at.
    pub target_standbys: i32,
    /// Whether a sole member takes a cluster identity at its start, not with its second entry.
    pub founds_cluster: bool,
    /// Runs once the directory is locked and loaded, before any client is served. Its error fails the start.
    pub before_serving: fn(&Self) -> Result<(), String>,
    /// Tells the program that the node is about to serve clients.
    pub on_loaded: fn(),
    /// Connects to other nodes.
    pub connector: Connector,
    /// Values of the environment variables.
    pub settings: Settings,
}

impl Default for NodeOptions {
    /// The defaults of the C library.
    fn default() -> Self {
        Self {
            id: NodeId(0),
            address: String::new(),
            directory: PathBuf::new(),
            heartbeat: Duration::from_millis(500),
            election_timeout: Duration::from_millis(3000),
            failure_domain: 0,
            snapshots: SnapshotPolicy::Default,
            block_size: 4096,
            auto_recovery: true,
            compression: true,
            busy_timeout: None,
            long_statements: None,
            role_management: false,
            target_voters: 3,
            target_standbys: 0,
            founds_cluster: false,
            before_serving: |_| Ok(()),
            on_loaded: || {},
            connector: Connector::default(),
            settings: Settings::default(),
        }
    }
}

pub(super) fn core_config(options: &NodeOptions) -> CoreConfig {
    let mut seed = [0; 8];
    // Without entropy, the address and the time still make the seeds of nodes differ. Only election timeouts
    // and the IDs of connections depend on them.
    if getrandom::fill(&mut seed).is_err() {
        seed = (clock::wall_ns() ^ options.id.0).to_le_bytes();
    }
    CoreConfig {
        consensus: consensus::Config {
            id: options.id,
            address: options.address.clone(),
            heartbeat: options.heartbeat,
            election_timeout: options.election_timeout,
            reads: options.settings.reads,
            seed: Prng::new(u64::from_le_bytes(seed)).next_u64(),
        },
        settings: options.settings.core,
        failure_domain: options.failure_domain,
        snapshots: options.snapshots.relaxed(options.settings.exact_snapshots),
        timeouts: options.settings.timeouts(options.busy_timeout),
        page_size: PAGE_BYTES,
        sqlite_extensions: crate::sqlite::extensions::description(),
        sqlite_version: crate::sqlite::threads::library_version(),
    }
}
