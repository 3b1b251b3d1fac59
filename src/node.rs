//! The whole node as one state machine over sessions, engine and consensus. Events come in, effects go out,
//! time is an argument; there is no I/O.
//!
//! [`Core`] only routes. Each piece of state has one owner, which never calls the core: the arguments of a
//! method are all that it may touch. `tests/sources/architecture.rs` defines which modules may import which.
//!
//! | Owner | State | May also change |
//! |---|---|---|
//! | `DataReplica` | whether the node leads and takes writes; proposed and applied entries | consensus, databases |
//! | `Verification`, in the replica | entries at which clients want digests; the last findings | |
//! | `Quarantine`, in the replica | damaged databases, and their repair | consensus, databases |
//! | `Clients` | sessions, requests, dumps, streams, waits, old readers, the drain | databases; requests read indexes |
//! | `Peers` | connections of other servers, the cluster's identity | |
//! | `Membership` | changes of members, role management, handover | consensus |
//! | `LeaderMonitor` | what was logged about the leader | |
//! | `Snapshotter` | this node's snapshots, disk space | consensus, the pause of writers |
//! | `Intake` | a leader's snapshot while it arrives | consensus |
//! | `Backpressure` | what waits for the page file | consensus |

pub mod clients;
pub mod cluster;
mod config;
pub mod core;
mod disk_space;
pub mod effect;
mod last_writes;
pub mod logged;
mod memory_budget;
mod quarantine;
mod replica;
mod shortage;
pub mod snapshots;
pub mod stats;
mod status;
mod verification;

pub use config::{CoreConfig, CoreSettings};
pub use core::Core;
pub use effect::Effect;
pub use last_writes::LastWrites;
pub use quarantine::DamageEvent;
