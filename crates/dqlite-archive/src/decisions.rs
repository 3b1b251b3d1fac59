//! An archiver's decisions, without I/O, clocks or threads. `now` is the time since the archiver started.
//!
//! `claims` decides who owns a location, `health` what is reported to the nodes, `failover` when a stand-by starts
//! writing, `resume` how a timeline continues, and `schedule` which upkeep is due. `dispute` and `remedy` contain
//! the messages about ownership. `journal` is the part of the schedule that survives restarts.

pub mod claims;
pub mod dispute;
pub mod failover;
pub mod health;
pub mod journal;
pub mod remedy;
pub mod resume;
pub mod schedule;

use std::time::Duration;

/// How long a thread waits for an event before it checks whether to stop.
pub const POLL: Duration = Duration::from_millis(250);

/// The shortest and the longest pause before a retry.
pub const RETRY: Duration = Duration::from_secs(1);
pub const RETRY_MAX: Duration = Duration::from_secs(30);

/// How much longer than the interval another archiver may take, before one that stands by takes over.
const FAILOVER_GRACE: Duration = Duration::from_secs(4);
