//! What an archiver decides, without I/O, clocks or threads. `now` is the time since its start.
//!
//! `claims` says who owns a location, `health` what the nodes are told, `failover` when a stand-by writes, `resume` how a
//! timeline continues, and `schedule` which upkeep is due. `dispute` and `remedy` have the texts about ownership,
//! and `journal` what the schedule keeps across restarts.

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

/// The least and the longest time between two attempts after a failure.
pub const RETRY: Duration = Duration::from_secs(1);
pub const RETRY_MAX: Duration = Duration::from_secs(30);

/// How much longer than the interval another archiver may take, before one that stands by takes over.
const FAILOVER_GRACE: Duration = Duration::from_secs(4);
