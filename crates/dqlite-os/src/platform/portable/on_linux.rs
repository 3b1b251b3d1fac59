//! The portable implementation on Linux, for tests. It does without what POSIX lacks, except for what
//! clients rely on: the peer's PID, abstract names, and the TCP timeout.

use std::fs::File;
use std::ops::Range;
use std::os::fd::{BorrowedFd, OwnedFd};
use std::time::Duration;

use rustix::io::{Errno, Result};
use rustix::net::{AddressFamily, SendFlags, SocketAddrUnix, bind, sockopt};

pub use super::options::{preallocate, prefetch, sync_all, sync_data};
pub use super::suspend::boot_time;

pub const SEND_FLAGS: SendFlags = SendFlags::NOSIGNAL;

pub fn punch_hole(_file: &File, _bytes: &Range<u64>) -> Result<()> {
    Err(Errno::NOTSUP)
}

pub fn set_ack_timeout(tcp: BorrowedFd<'_>, timeout: Duration) -> Result<()> {
    sockopt::set_tcp_user_timeout(tcp, u32::try_from(timeout.as_millis()).unwrap_or(0))
}

pub fn peer_pid(socket: BorrowedFd<'_>) -> Result<u32> {
    Ok(crate::platform::credentials::peer_credentials(socket)?.pid.unsigned_abs())
}

/// The second socket of a name: a client that was compiled for Linux, as go-dqlite, never dials the socket file.
pub fn bind_abstract(name: &[u8]) -> Result<OwnedFd> {
    let socket = super::sockets::stream_socket(AddressFamily::UNIX)?;
    bind(&socket, &SocketAddrUnix::new_abstract_name(name)?)?;
    Ok(socket)
}
