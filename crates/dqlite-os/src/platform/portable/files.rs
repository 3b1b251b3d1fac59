//! Files on POSIX systems.

use std::fs::File;
use std::io::{self, Read};
use std::num::NonZeroU64;
use std::os::unix::fs::FileExt;
use std::path::Path;

use rustix::io::{Errno, retry_on_intr};
use rustix::process::{Pid, test_kill_process};

use super::system;
pub use super::system::{preallocate, prefetch, punch_hole};
use crate::platform::posix::create_and_unlink;

/// The longest PID in the lock file, with its newline.
const PID_BYTES_MAX: u64 = 11;

/// Only Linux can read without waiting for the disk.
pub fn read_cached(_file: &File, _offset: u64, _out: &mut [u8]) -> Option<bool> {
    None
}

/// An empty file without a name.
pub fn memory_file() -> io::Result<File> {
    create_and_unlink(&std::env::temp_dir())
}

/// Not every system can drop a file from its cache, so reads may come from there.
pub fn drop_cached(_file: &File) {}

/// Makes the content and the length durable.
pub fn sync_data(file: &File) -> io::Result<()> {
    Ok(retry_on_intr(|| system::sync_data(file))?)
}

/// Makes a file with its metadata, or the names in a directory, durable.
pub fn sync_all(file: &File) -> io::Result<()> {
    Ok(retry_on_intr(|| system::sync_all(file))?)
}

/// Creates a file without a name.
pub fn unlinked_file(directory: &Path) -> io::Result<File> {
    create_and_unlink(directory)
}

/// Writes the PID into the lock file: the system does not report who has an `flock`.
pub fn note_lock_holder(lock_file: &File) {
    if let Err(error) = lock_file.write_all_at(format!("{}\n", std::process::id()).as_bytes(), 0) {
        log::debug!("the lock file does not name this process: {error}");
    }
}

/// Empties the lock file.
pub fn forget_lock_holder(lock_file: &File) {
    if let Err(error) = lock_file.set_len(0) {
        log::debug!("the lock file still names this process: {error}");
    }
}

/// The process that the lock file names, if it runs.
pub fn lock_holder(_locked: &File, lock_file: &Path) -> Option<u32> {
    let mut text = String::new();
    File::open(lock_file).ok()?.take(PID_BYTES_MAX).read_to_string(&mut text).ok()?;
    let pid: u32 = text.split_once('\n')?.0.parse().ok()?;
    (test_kill_process(Pid::from_raw(pid.try_into().ok()?)?) != Err(Errno::SRCH)).then_some(pid)
}

/// Starts writing this part of a file to disk, so that a later sync has less to do. POSIX can only write all of it. On
/// macOS `fsync` does not empty the disk's cache, so this spares a node's syncs.
pub fn write_back(file: &File, _offset: u64, _length: NonZeroU64) -> io::Result<()> {
    Ok(rustix::fs::fsync(file)?)
}
