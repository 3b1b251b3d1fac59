//! Services of the operating system: time, threads, memory.

pub mod clock;
pub mod deletions;
pub mod jobs;
pub mod memory;
pub mod panics;
pub mod spare;
pub mod threads;

pub use crate::platform::with_signals_blocked;
