//! The portable implementation on Linux, for tests. It does without what POSIX lacks, except for two things that
//! clients rely on: the peer's PID, and abstract names.

use std::fs::File;
use std::ops::Range;
use std::os::fd::{BorrowedFd, OwnedFd};
use std::time::Duration;

use rustix::io::{Errno, Result};
use rustix::net::{AddressFamily, SendFlags, SocketAddrUnix, bind};

pub use super::options::{preallocate, prefetch, sync_all, sync_data};
pub use super::suspend::boot_time;

pub const SEND_FLAGS: SendFlags = SendFlags::NOSIGNAL;

pub fn punch_hole(_file: &File, _bytes: &Range<u64>) -> Result<()> {
    Err(Errno::NOTSUP)
}

pub fn set_ack_timeout(_tcp: BorrowedFd<'_>, _timeout: Duration) -> Result<()> {
    Err(Errno::NOPROTOOPT)
}

pub fn peer_pid(socket: BorrowedFd<'_>) -> Result<u32> {
    Ok(dqlite_os::access::platform::peer_credentials(socket)?.pid.unsigned_abs())
}

/// The second socket of a name: a client that was compiled for Linux, as go-dqlite, never dials the socket file.
pub fn bind_abstract(name: &[u8]) -> Result<OwnedFd> {
    let socket = super::sockets::stream_socket(AddressFamily::UNIX)?;
    bind(&socket, &SocketAddrUnix::new_abstract_name(name)?)?;
    Ok(socket)
}
