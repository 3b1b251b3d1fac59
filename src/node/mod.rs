//! The whole node as one state machine over sessions, engine and consensus. Events come in, effects go out,
//! time is an argument; there is no I/O.

pub mod clients;
pub mod cluster;
pub mod core;
mod disk_space;
pub mod effect;
pub mod logged;
mod memory_budget;
mod shortage;
pub mod snapshots;
pub mod stats;
#[cfg(test)]
mod tests;

pub use core::{Core, CoreConfig};
pub use effect::Effect;
