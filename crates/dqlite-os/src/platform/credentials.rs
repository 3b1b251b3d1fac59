//! The process at the other end of a Unix socket.
#![expect(unsafe_code, reason = "rustix cannot report the user of every peer")]

use std::io;
use std::os::fd::{AsRawFd, BorrowedFd};

/// The effective user at the other end of a Unix socket.
#[cfg(target_os = "linux")]
pub fn peer_user(socket: BorrowedFd<'_>) -> io::Result<u32> {
    Ok(peer_credentials(socket)?.uid)
}

/// `SO_PEERCRED`. A peer outside this PID namespace has the PID 0, which rustix's type cannot hold.
#[cfg(target_os = "linux")]
pub fn peer_credentials(socket: BorrowedFd<'_>) -> rustix::io::Result<libc::ucred> {
    use rustix::io::Errno;

    let mut peer = libc::ucred { pid: 0, uid: u32::MAX, gid: u32::MAX };
    let mut len = libc::socklen_t::try_from(size_of_val(&peer)).map_err(|_| Errno::INVAL)?;
    let fd = socket.as_raw_fd();
    let place = (&raw mut peer).cast();
    // SAFETY: the system writes at most `len` bytes into a local, which consists of numbers.
    let returned = unsafe { libc::getsockopt(fd, libc::SOL_SOCKET, libc::SO_PEERCRED, place, &raw mut len) };
    if returned == 0 {
        Ok(peer)
    } else {
        Err(Errno::from_io_error(&io::Error::last_os_error()).unwrap_or(Errno::IO))
    }
}

/// The effective user at the other end of a Unix socket.
#[cfg(not(target_os = "linux"))]
pub fn peer_user(socket: BorrowedFd<'_>) -> io::Result<u32> {
    let mut user = u32::MAX;
    let mut group = u32::MAX;
    // SAFETY: the system writes two numbers into locals.
    let returned = unsafe { libc::getpeereid(socket.as_raw_fd(), &raw mut user, &raw mut group) };
    if returned == 0 { Ok(user) } else { Err(io::Error::last_os_error()) }
}
