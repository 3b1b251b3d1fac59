//! File calls that are optional in POSIX. FreeBSD and Linux have them, macOS does not.

use std::fs::File;
use std::num::NonZeroU64;
use std::os::fd::AsRawFd;

use rustix::fs::{Advice, fadvise};
pub use rustix::fs::{fdatasync as sync_data, fsync as sync_all};
use rustix::io::{Errno, Result};

/// Lets the system begin to read these bytes.
pub fn prefetch(file: &File, offset: u64, len: NonZeroU64) -> Result<()> {
    fadvise(file, offset, Some(len), Advice::WillNeed)
}

/// Reserves space for the first `len` bytes. A shorter file gets this length.
///
/// # Errors
/// The file system's error: not all can reserve space.
#[expect(unsafe_code, reason = "rustix makes Linux's own call there")]
pub fn preallocate(file: &File, len: u64) -> Result<()> {
    let len = len.try_into().map_err(|_| Errno::FBIG)?;
    // SAFETY: takes no pointer, and the descriptor is open.
    match unsafe { libc::posix_fallocate(file.as_raw_fd(), 0, len) } {
        0 => Ok(()),
        code => Err(Errno::from_raw_os_error(code)),
    }
}
