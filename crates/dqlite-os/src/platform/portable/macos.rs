//! What POSIX lacks, or macOS lacks of POSIX.
#![expect(unsafe_code, reason = "rustix lacks these calls")]

use std::ffi::c_int;
use std::fs::File;
use std::num::NonZeroU64;
use std::ops::Range;
use std::os::fd::{AsRawFd, BorrowedFd};
use std::time::Duration;

use rustix::fs::{fcntl_fullfsync, fcntl_rdadvise, fstat, fsync, ftruncate};
use rustix::io::{Errno, Result};
use rustix::net::SendFlags;

use super::bsd::{checked, local_option, set_tcp_seconds};
use crate::platform::is_unsupported;
pub use sync_all as sync_data;

/// Each socket has `SO_NOSIGPIPE` instead.
pub const SEND_FLAGS: SendFlags = SendFlags::empty();

/// From `netinet/tcp.h`.
const TCP_RXT_CONNDROPTIME: c_int = 0x80;

/// `fsync` leaves the data in the drive's cache. It is used only where the file system has nothing stronger, as a
/// network share.
pub fn sync_all(file: &File) -> Result<()> {
    match fcntl_fullfsync(file) {
        Err(error) if is_unsupported(error) || error == Errno::NOTTY => fsync(file),
        done => done,
    }
}

pub fn prefetch(file: &File, offset: u64, len: NonZeroU64) -> Result<()> {
    fcntl_rdadvise(file, offset, len.get())
}

/// rustix's `fallocate` would shorten a longer file, and reserve all of `len` behind the end.
pub fn preallocate(file: &File, len: u64) -> Result<()> {
    let missing = signed(len)? - fstat(file)?.st_size;
    if missing <= 0 {
        return Ok(());
    }
    let mut store = libc::fstore_t {
        fst_flags: libc::F_ALLOCATEALL,
        fst_posmode: libc::F_PEOFPOSMODE,
        fst_offset: 0,
        fst_length: missing,
        fst_bytesalloc: 0,
    };
    // SAFETY: the command takes a pointer to this structure, which is a local.
    checked(unsafe { libc::fcntl(file.as_raw_fd(), libc::F_PREALLOCATE, &raw mut store) })?;
    ftruncate(file, len)
}

pub fn punch_hole(file: &File, bytes: &Range<u64>) -> Result<()> {
    let fp_offset = signed(bytes.start)?;
    let fp_length = signed(bytes.end - bytes.start)?;
    let hole = libc::fpunchhole_t { fp_flags: 0, reserved: 0, fp_offset, fp_length };
    // SAFETY: the command takes a pointer to this structure, which is a local.
    checked(unsafe { libc::fcntl(file.as_raw_fd(), libc::F_PUNCHHOLE, &raw const hole) })
}

fn signed(offset: u64) -> Result<libc::off_t> {
    offset.try_into().map_err(|_| Errno::FBIG)
}

/// `CLOCK_MONOTONIC_RAW` runs on during sleep, unlike the clock of `Instant`.
pub fn boot_time() -> Duration {
    let mut now = libc::timespec { tv_sec: 0, tv_nsec: 0 };
    // SAFETY: the pointer is to a local.
    let read = checked(unsafe { libc::clock_gettime(libc::CLOCK_MONOTONIC_RAW, &raw mut now) });
    assert_eq!(read, Ok(()), "macOS has this clock since 10.12");
    Duration::new(now.tv_sec.unsigned_abs(), u32::try_from(now.tv_nsec).unwrap_or(0))
}

pub fn set_ack_timeout(tcp: BorrowedFd<'_>, timeout: Duration) -> Result<()> {
    set_tcp_seconds(tcp, TCP_RXT_CONNDROPTIME, timeout)
}

pub fn peer_pid(socket: BorrowedFd<'_>) -> Result<u32> {
    // SAFETY: any bytes are a number.
    unsafe { local_option(socket, libc::LOCAL_PEERPID) }.map(libc::pid_t::unsigned_abs)
}
