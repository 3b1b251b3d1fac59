//! Disk access: the `Disk` trait and its implementations.
//!
//! `storage` uses the trait [`Disk`]. [`RealDisk`] is a directory of the operating system, `SimulatedDisk`
//! one in memory for tests and simulations. [`SharedFile`] is a file for many threads. [`copy_on_write`] reads a
//! directory without changing it. [`directory`] checks the real one before it is used, and keeps a second node out.

use crate::base::Part;

pub mod copy_on_write;
mod deferred;
pub mod directory;
mod pending;
pub mod real;
mod replacement;
pub mod seam;
pub mod shared;
#[cfg(feature = "test-doubles")]
pub mod simulated;

pub use deferred::open_or_create;
pub use directory::{DirectoryError, DirectoryLock, LockError, check_directory, probe};
pub use real::RealDisk;
pub use replacement::{place, replace};
pub use seam::{Disk, Folders, is_full, is_no_space, lacking_resource};
pub use shared::{SharedDisk, SharedFile};
#[cfg(feature = "test-doubles")]
pub use simulated::SimulatedDisk;

/// Like `Vec::resize`, but fast in unoptimised builds. There that method writes byte by byte, which would take a
/// seventh of the tests' time.
fn resize(content: &mut Vec<u8>, len: usize) {
    let missing = len.saturating_sub(content.len());
    content.truncate(len);
    content.append(&mut vec![0; missing]);
}

/// Replaces the bytes from `start` on. `content` grows if it is too short.
fn overwrite(content: &mut Vec<u8>, start: usize, bytes: &[u8]) {
    let end = start.saturating_add(bytes.len());
    if content.len() < end {
        resize(content, end);
    }
    content.part_mut(start..end).copy_from_slice(bytes);
}
