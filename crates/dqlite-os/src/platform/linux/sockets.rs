//! Sockets on Linux.

use std::io::{self, IoSlice};
use std::net::TcpStream;
use std::os::fd::{BorrowedFd, OwnedFd};
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::SocketAddr;
use std::time::Duration;

use rustix::io::Result;
use rustix::net::{
    self, AddressFamily, SendAncillaryBuffer, SendFlags, SocketAddrUnix, SocketFlags, SocketType, sockopt,
};

use crate::platform::BoundSocket;

pub const SEND_FLAGS: SendFlags = SendFlags::NOSIGNAL;
const FLAGS: SocketFlags = SocketFlags::CLOEXEC.union(SocketFlags::NONBLOCK);

/// Creates a close-on-exec, non-blocking stream socket.
pub fn stream_socket(family: AddressFamily) -> Result<OwnedFd> {
    net::socket_with(family, SocketType::STREAM, FLAGS, None)
}

/// Accepts a connection as a close-on-exec, non-blocking socket.
pub fn accept(listener: BorrowedFd<'_>) -> Result<OwnedFd> {
    net::accept_with(listener, FLAGS)
}

/// Prepares a socket that was made elsewhere, so that no write raises SIGPIPE. On Linux each write says that itself.
///
/// # Errors
/// The connection has ended.
pub fn adopt_socket(_socket: BorrowedFd<'_>) -> Result<()> {
    Ok(())
}

/// Binds `@NAME`; without a name, one of five hexadecimal digits that is free.
///
/// # Errors
/// The name is in use, for example.
pub fn bind_local(name: Option<&[u8]>) -> io::Result<BoundSocket> {
    let address =
        name.map_or_else(|| Ok(SocketAddrUnix::new_unnamed()), SocketAddrUnix::new_abstract_name)?;
    let socket = stream_socket(AddressFamily::UNIX)?;
    net::bind(&socket, &address)?;
    let bound = SocketAddrUnix::try_from(net::getsockname(&socket)?)?;
    let name = bound.abstract_name().unwrap_or_default().to_vec();
    Ok(BoundSocket { file: None, socket, alias: None, name: Some(name) })
}

/// The address at which a client reaches `@NAME`.
///
/// # Errors
/// The name is too long.
pub fn local_address(name: &[u8]) -> io::Result<SocketAddr> {
    SocketAddr::from_abstract_name(name)
}

/// The process at the other end of a Unix socket; 0 if it is outside this PID namespace.
pub fn peer_pid(socket: BorrowedFd<'_>) -> Result<u32> {
    Ok(crate::platform::credentials::peer_credentials(socket)?.pid.unsigned_abs())
}

/// The address family of a socket.
///
/// # Errors
/// The descriptor is not a socket.
pub fn socket_family(socket: BorrowedFd<'_>) -> Result<AddressFamily> {
    sockopt::socket_domain(socket)
}

/// Writes once, without raising SIGPIPE.
#[inline]
pub fn send(socket: BorrowedFd<'_>, bytes: &[u8]) -> Result<usize> {
    net::send(socket, bytes, SEND_FLAGS)
}

/// As [`send`], from several buffers.
#[inline]
pub fn send_parts(socket: BorrowedFd<'_>, parts: &[IoSlice<'_>]) -> Result<usize> {
    net::sendmsg(socket, parts, &mut SendAncillaryBuffer::default(), SEND_FLAGS)
}

/// Lets a TCP connection fail when the other machine does not acknowledge bytes for this long.
///
/// # Errors
/// The socket is of another family, for example.
pub fn set_ack_timeout(tcp: BorrowedFd<'_>, timeout: Duration) -> Result<()> {
    sockopt::set_tcp_user_timeout(tcp, u32::try_from(timeout.as_millis()).unwrap_or(0))
}

/// The number of a network interface.
pub fn interface_index(name: &str) -> Option<u32> {
    let socket = net::socket(AddressFamily::INET, SocketType::DGRAM, None).ok()?;
    net::netdevice::name_to_index(socket, name).ok()
}

/// Distinguishes a socket from others that had or will have its descriptor: the system's number for it.
pub type SocketId = u64;

pub fn socket_id(tcp: &TcpStream) -> Option<SocketId> {
    sockopt::socket_cookie(tcp).ok()
}

/// Sends bytes with the next ones, or after about 200 ms.
pub fn send_deferred(tcp: &TcpStream, bytes: &[u8]) -> io::Result<usize> {
    Ok(net::send(tcp, bytes, SEND_FLAGS | SendFlags::MORE)?)
}

/// Limits how long a read or a write waits.
pub fn set_timeouts(tcp: &TcpStream, timeout: Duration) -> io::Result<()> {
    tcp.set_read_timeout(Some(timeout))?;
    tcp.set_write_timeout(Some(timeout))
}
