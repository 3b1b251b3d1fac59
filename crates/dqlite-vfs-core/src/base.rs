//! Basic types and helpers for all layers.

pub mod error;
pub mod memory;
pub mod messages;
pub mod process;
pub mod program;

use std::sync::{Mutex, MutexGuard, PoisonError};

/// Locks the mutex, even if it is poisoned.
pub fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

pub use dqlite_os::platform;
