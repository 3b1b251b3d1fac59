//! Administration of nodes for the C API and `dqlite-node`: settings before the start, and recovery of a stopped node.
//! The managed server (`dqlite_server_*`) keeps its own files.

mod backup;
pub mod config;
pub mod digest;
pub mod directory;
pub mod export;
pub mod failure;
mod identity;
pub mod inspect;
pub mod member;
pub mod node;
pub mod node_id;
pub mod recover;
pub mod restore;
pub mod server;
pub mod server_files;

use std::any::Any;

use crate::base::fork_safe;
use crate::sqlite::threads;

pub use failure::{AdminError, Code};
pub use node::Node;
pub use server::ManagedServer;

pub use crate::base::crc::page_checksum;
pub use crate::base::{Index, NodeId, PageNo, ProcessMutex, controls_display, sql_tokens};
pub use crate::node::LastWrites;
pub use crate::pages::{Freelist, Page};
pub use crate::runtime::access::{LocalNode, unlocked_writer};
pub use crate::runtime::event_loop::WriteGate;
pub use crate::runtime::local_reads::{CommitMark, LocalReader, LocalReplica, LocalVersion};
pub use crate::runtime::logging::leave_to_program as leave_log_to_program;
pub use crate::runtime::logging::{
    LogFormat, WhenFull, announce_release, install as install_log, output as log_output,
};
pub use crate::runtime::metrics::health::waiting_metrics;
pub use crate::runtime::net::connector::{Connector, NO_CONNECTION};
pub use crate::runtime::os::with_signals_blocked;
pub use crate::runtime::settings::SettingValues;
pub use crate::session::is_name_allowed;
pub use crate::sqlite::extensions::{Extensions, install as install_extensions};
pub use crate::sqlite::threads::disable_memory_statistics;

/// Takes the locks of the library and of its SQLite, or none if one is held. This is for a fork handler:
/// parent and child both drop the result.
pub fn try_hold_process_locks() -> Option<impl Any> {
    // The order matters: while the first locks are held, no node is initialising SQLite.
    Some((fork_safe::try_hold_all()?, threads::try_hold_for_fork()?))
}
