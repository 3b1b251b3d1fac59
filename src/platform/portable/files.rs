//! Files on POSIX systems.

use std::fs::File;
use std::io::{self, Read};
use std::os::unix::fs::FileExt;
use std::path::Path;

use rustix::io::{Errno, retry_on_intr};
use rustix::process::{Pid, test_kill_process};

use super::system;
pub use super::system::{preallocate, prefetch, punch_hole};
use crate::platform::posix::create_and_unlink;

/// The longest PID in the lock file, with its newline.
const PID_BYTES_MAX: u64 = 11;

/// POSIX cannot tell whether a read would wait, so each counts as one that does.
#[must_use]
pub fn read_cached(_file: &File, _offset: u64, _out: &mut [u8]) -> bool {
    false
}

/// Not every system can drop a file from its cache, so reads may come from there.
pub fn drop_cached(_file: &File) {}

/// Makes the content and the length durable.
///
/// # Errors
/// The file system's error.
pub fn sync_data(file: &File) -> io::Result<()> {
    Ok(retry_on_intr(|| system::sync_data(file))?)
}

/// Makes the names in a directory durable.
///
/// # Errors
/// The file system's error.
pub fn sync_directory(directory: &File) -> io::Result<()> {
    Ok(retry_on_intr(|| system::sync_all(directory))?)
}

/// Creates a file without a name.
///
/// # Errors
/// The file system's error.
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
#[expect(clippy::disallowed_methods, reason = "the lock comes before the disk seam")]
pub fn lock_holder(_locked: &File, lock_file: &Path) -> Option<u32> {
    let mut text = String::new();
    File::open(lock_file).ok()?.take(PID_BYTES_MAX).read_to_string(&mut text).ok()?;
    let pid: u32 = text.split_once('\n')?.0.parse().ok()?;
    (test_kill_process(Pid::from_raw(pid.try_into().ok()?)?) != Err(Errno::SRCH)).then_some(pid)
}
