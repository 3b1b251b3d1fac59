//! Threads, sockets and clocks: only this module has them. The event loop feeds events to the core and
//! carries out its effects. Beside it run:
//!
//! - the log writer, and a thread that prepares its segments;
//! - SQL threads, for long statements and for many at once;
//! - one thread per snapshot, and short-lived ones that connect to other nodes.
//!
//! Each of them hands its results to the event loop through [`event_loop::LoopHandle`].

pub mod access;
pub mod cluster;
pub mod event_loop;
pub mod handover;
pub mod load;
pub mod local_reads;
pub mod log_writer;
pub mod logging;
pub mod metrics;
pub mod net;
pub mod node;
pub mod os;
pub mod page_file;
pub mod peers;
pub mod settings;
pub mod snapshot;
pub mod sql;
pub mod verify;

pub use node::{NodeOptions, RunningNode, StartError};
