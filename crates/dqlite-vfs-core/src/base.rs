//! Basic types and helpers for all layers.

pub mod error;
pub mod memory;
pub mod messages;
pub mod overflow;
pub mod process;
pub mod program;

pub use dqlite_os::mutex::{lock, try_lock};
pub use dqlite_os::platform;
