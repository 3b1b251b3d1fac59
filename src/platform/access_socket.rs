//! The Unix socket of local access: its name, the user at its other end, and descriptors that travel over it.
#![expect(unsafe_code, reason = "rustix cannot tell the user of every peer")]

use std::io::{self, IoSlice, IoSliceMut};
use std::mem::MaybeUninit;
use std::os::fd::{AsRawFd, BorrowedFd, OwnedFd};
use std::time::Duration;

use rustix::io::{FdFlags, Result, fcntl_setfd};
use rustix::net::{
    self, RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, SendAncillaryBuffer, SendAncillaryMessage,
    sockopt,
};

use super::implementation::sockets::{SEND_FLAGS, bind_local};

const IS_PORTABLE: bool = cfg!(any(not(target_os = "linux"), feature = "portable"));

/// The start of a socket file's path. `TMPDIR` could be too long, or be the data directory.
const PATH_PREFIX: &str = "/tmp/dqlite-access-";

/// How long the receiver of a descriptor may take to close the socket.
const RECEIPT_TIMEOUT: Duration = Duration::from_secs(2);

/// The `NAME` of `@NAME`, with these hexadecimal digits.
#[must_use]
pub fn access_socket_name(digits: &str) -> String {
    if IS_PORTABLE {
        return format!("{PATH_PREFIX}{digits}");
    }
    // AppArmor lets a snap bind no other names.
    let snap = std::env::var("SNAP_INSTANCE_NAME").map(|name| format!("snap.{name}.")).unwrap_or_default();
    format!("{snap}dqlite-access-{digits}")
}

/// Deletes the file of such a socket, if a killed process has left one.
pub fn remove_stale_access_socket(name: &str) {
    let digits = name.strip_prefix(PATH_PREFIX).filter(|_| IS_PORTABLE);
    if digits.is_some_and(|digits| digits.bytes().all(|byte| byte.is_ascii_hexdigit())) {
        // This replaces only a file whose socket is closed, and deletes its own.
        drop(bind_local(Some(name.as_bytes())));
    }
}

/// The effective user at the other end of a Unix socket.
///
/// # Errors
/// The system's error.
#[cfg(target_os = "linux")]
pub fn peer_user(socket: BorrowedFd<'_>) -> io::Result<u32> {
    Ok(peer_credentials(socket)?.uid)
}

/// `SO_PEERCRED`. A peer outside this PID namespace has the PID 0, which rustix's type cannot hold.
#[cfg(target_os = "linux")]
pub(super) fn peer_credentials(socket: BorrowedFd<'_>) -> Result<libc::ucred> {
    use rustix::io::Errno;

    let mut peer = libc::ucred { pid: 0, uid: u32::MAX, gid: u32::MAX };
    let mut len = libc::socklen_t::try_from(size_of_val(&peer)).map_err(|_| Errno::INVAL)?;
    let (fd, place) = (socket.as_raw_fd(), (&raw mut peer).cast());
    // SAFETY: the system writes at most `len` bytes into a local, which consists of numbers.
    let returned = unsafe { libc::getsockopt(fd, libc::SOL_SOCKET, libc::SO_PEERCRED, place, &raw mut len) };
    if returned == 0 {
        Ok(peer)
    } else {
        Err(Errno::from_io_error(&io::Error::last_os_error()).unwrap_or(Errno::IO))
    }
}

/// The effective user at the other end of a Unix socket.
///
/// # Errors
/// The system's error.
#[cfg(not(target_os = "linux"))]
pub fn peer_user(socket: BorrowedFd<'_>) -> io::Result<u32> {
    let (mut user, mut group) = (u32::MAX, u32::MAX);
    // SAFETY: the system writes two numbers into locals.
    let returned = unsafe { libc::getpeereid(socket.as_raw_fd(), &raw mut user, &raw mut group) };
    if returned == 0 { Ok(user) } else { Err(io::Error::last_os_error()) }
}

/// Sends a last byte with a descriptor, without raising SIGPIPE. May block until the receiver closes the socket.
///
/// # Errors
/// The system's error.
pub fn send_descriptor(socket: BorrowedFd<'_>, byte: u8, descriptor: BorrowedFd<'_>) -> Result<()> {
    let (descriptors, mut space) = ([descriptor], [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))]);
    let mut control = SendAncillaryBuffer::new(&mut space);
    control.push(SendAncillaryMessage::ScmRights(&descriptors));
    net::sendmsg(socket, &[IoSlice::new(&[byte])], &mut control, SEND_FLAGS)?;
    if IS_PORTABLE
        && sockopt::set_socket_timeout(socket, sockopt::Timeout::Recv, Some(RECEIPT_TIMEOUT)).is_ok()
    {
        // macOS may discard a socket that only a message refers to, so the sender keeps it open until it has arrived.
        rustix::io::ioctl_fionbio(socket, false)?;
        rustix::io::read(socket, &mut [0_u8])?;
    }
    Ok(())
}

/// Receives a byte, unless the stream has ended, and the descriptor that came with it.
///
/// # Errors
/// The system's error.
pub fn receive_descriptor(socket: BorrowedFd<'_>) -> Result<(Option<u8>, Option<OwnedFd>)> {
    let (mut byte, mut space) = ([0], [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))]);
    let mut control = RecvAncillaryBuffer::new(&mut space);
    let received = net::recvmsg(socket, &mut [IoSliceMut::new(&mut byte)], &mut control, RecvFlags::empty())?;
    let descriptor = control.drain().find_map(|message| match message {
        RecvAncillaryMessage::ScmRights(mut descriptors) => descriptors.next(),
        _ => None,
    });
    if let Some(descriptor) = &descriptor {
        fcntl_setfd(descriptor, FdFlags::CLOEXEC)?;
    }
    Ok((byte.first().copied().filter(|_| received.bytes > 0), descriptor))
}
