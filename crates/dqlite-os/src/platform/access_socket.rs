//! The Unix socket of local access: its name, and descriptors that the node sends over it.

use std::io::{self, IoSlice, IoSliceMut};
use std::mem::MaybeUninit;
use std::os::fd::{BorrowedFd, OwnedFd};
use std::os::unix::net::SocketAddr;
use std::time::Duration;

use rustix::io::{FdFlags, Result, fcntl_setfd};
use rustix::net::{
    self, RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, SendAncillaryBuffer, SendAncillaryMessage,
    SendFlags, sockopt,
};

use super::abstract_name::abstract_name;
use super::implementation::sockets::{SEND_FLAGS, bind_local};

const IS_PORTABLE: bool = cfg!(any(not(target_os = "linux"), feature = "portable"));

/// The start of a socket file's path. `TMPDIR` could be too long, or be the data directory.
const PATH_PREFIX: &str = "/tmp/dqlite-access-";

/// How long the receiver of a descriptor may take to close the socket.
const RECEIPT_TIMEOUT: Duration = Duration::from_secs(2);

/// The `NAME` of `@NAME`, with these hexadecimal digits.
pub fn access_socket_name(digits: &str) -> String {
    if IS_PORTABLE {
        return format!("{PATH_PREFIX}{digits}");
    }
    abstract_name(&format!("dqlite-access-{digits}"))
}

/// Deletes the file of such a socket, if a killed process has left one.
pub fn remove_stale_access_socket(name: &str) {
    if IS_PORTABLE
        && let Some(digits) = name.strip_prefix(PATH_PREFIX)
        && digits.bytes().all(|byte| byte.is_ascii_hexdigit())
    {
        // This replaces only a file whose socket is closed, and deletes its own.
        drop(bind_local(Some(name.as_bytes())));
    }
}

/// The address for the name in an access file: a path, or an abstract name.
pub fn access_socket_address(name: &str) -> io::Result<SocketAddr> {
    #[cfg(target_os = "linux")]
    if !name.starts_with('/') {
        return <SocketAddr as std::os::linux::net::SocketAddrExt>::from_abstract_name(name);
    }
    SocketAddr::from_pathname(name)
}

/// Writes once, and does not wait for buffer space.
pub fn send_at_once(socket: BorrowedFd<'_>, bytes: &[u8]) -> Result<usize> {
    net::send(socket, bytes, SEND_FLAGS | SendFlags::DONTWAIT)
}

/// Sends a byte with a descriptor, for [`receive_descriptor`].
pub fn send_descriptor(socket: BorrowedFd<'_>, byte: u8, descriptor: BorrowedFd<'_>) -> Result<()> {
    let descriptors = [descriptor];
    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
    let mut control = SendAncillaryBuffer::new(&mut space);
    control.push(SendAncillaryMessage::ScmRights(&descriptors));
    net::sendmsg(socket, &[IoSlice::new(&[byte])], &mut control, SEND_FLAGS).map(drop)
}

/// Sends a last byte with a descriptor, without raising SIGPIPE. May block until the receiver closes the socket.
pub fn send_last_descriptor(socket: BorrowedFd<'_>, byte: u8, descriptor: BorrowedFd<'_>) -> Result<()> {
    send_descriptor(socket, byte, descriptor)?;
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
pub fn receive_descriptor(socket: BorrowedFd<'_>) -> Result<(Option<u8>, Option<OwnedFd>)> {
    let mut byte = [0];
    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
    let mut control = RecvAncillaryBuffer::new(&mut space);
    let received = net::recvmsg(socket, &mut [IoSliceMut::new(&mut byte)], &mut control, RecvFlags::empty())?;
    let descriptor = control.drain().find_map(|message| match message {
        RecvAncillaryMessage::ScmRights(mut descriptors) => descriptors.next(),
        _ => None,
    });
    if let Some(descriptor) = &descriptor {
        fcntl_setfd(descriptor, FdFlags::CLOEXEC)?;
    }
    let [byte] = byte;
    Ok(((received.bytes > 0).then_some(byte), descriptor))
}
