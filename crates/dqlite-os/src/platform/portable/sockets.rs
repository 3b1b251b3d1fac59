//! Sockets on POSIX systems.

use std::ffi::CString;
use std::io::{self, IoSlice, Write};
use std::net::TcpStream;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::os::unix::net::SocketAddr;
use std::time::Duration;

use rustix::fs::{OFlags, fcntl_getfl, fcntl_setfl};
use rustix::io::{Errno, FdFlags, Result, fcntl_setfd};
use rustix::net::{self, AddressFamily, SendAncillaryBuffer, SocketType, sockopt};

pub use super::system::{SEND_FLAGS, peer_pid, set_ack_timeout};
use crate::platform::{BoundSocket, SocketFile};

/// The minimum buffer size of a Unix socket. The BSDs begin with 8 KiB: a system call for every two pages.
const UNIX_BUFFER_BYTES: usize = 128 << 10;

/// `IOV_MAX` of all supported systems.
const PARTS_MAX: usize = 1024;

/// The BSDs refuse a longer write instead of taking a part of it.
const WRITE_BYTES_MAX: usize = i32::MAX as usize;

/// Attempts to find a free name among the million.
const NAME_ATTEMPTS: usize = 64;

/// Creates a close-on-exec, non-blocking stream socket.
pub fn stream_socket(family: AddressFamily) -> Result<OwnedFd> {
    configure(net::socket(family, SocketType::STREAM, None)?)
}

/// Accepts a connection as a close-on-exec, non-blocking socket.
pub fn accept(listener: BorrowedFd<'_>) -> Result<OwnedFd> {
    // macOS refuses options for a connection that has ended already.
    configure(net::accept(listener)?).map_err(|_| Errno::CONNABORTED)
}

/// A program that another thread starts just now inherits the socket: macOS cannot create one with these flags.
fn configure(socket: OwnedFd) -> Result<OwnedFd> {
    fcntl_setfd(&socket, FdFlags::CLOEXEC)?;
    fcntl_setfl(&socket, fcntl_getfl(&socket)? | OFlags::NONBLOCK)?;
    adopt_socket(socket.as_fd())?;
    Ok(socket)
}

/// Prepares a socket so that no write raises SIGPIPE, and gives a Unix socket buffers of a useful size.
///
/// # Errors
/// The connection has ended.
pub fn adopt_socket(socket: BorrowedFd<'_>) -> Result<()> {
    #[cfg(target_os = "macos")]
    sockopt::set_socket_nosigpipe(socket, true)?;
    if socket_family(socket)? == AddressFamily::UNIX
        && let Err(error) = enlarge_buffers(socket)
    {
        log::debug!("a Unix socket keeps its small buffers: {error}");
    }
    Ok(())
}

fn enlarge_buffers(socket: BorrowedFd<'_>) -> Result<()> {
    if sockopt::socket_send_buffer_size(socket)? < UNIX_BUFFER_BYTES {
        sockopt::set_socket_send_buffer_size(socket, UNIX_BUFFER_BYTES)?;
        sockopt::set_socket_recv_buffer_size(socket, UNIX_BUFFER_BYTES)?;
    }
    Ok(())
}

/// Binds `@NAME` to a [`SocketFile`]; without a name, one of five hexadecimal digits that is free.
///
/// # Errors
/// The name is in use, or the file cannot be created.
pub fn bind_local(name: Option<&[u8]>) -> io::Result<BoundSocket> {
    if let Some(name) = name {
        return bind_name(name);
    }
    for _ in 0..NAME_ATTEMPTS {
        let name = format!("{:05x}", getrandom::u32().map_err(io::Error::other)? >> 12);
        match bind_name(name.as_bytes()) {
            Err(error) if error.kind() == io::ErrorKind::AddrInUse => {}
            bound => return bound,
        }
    }
    Err(Errno::ADDRINUSE.into())
}

fn bind_name(name: &[u8]) -> io::Result<BoundSocket> {
    let socket = stream_socket(AddressFamily::UNIX)?;
    let file = SocketFile::bind(socket.as_fd(), &SocketFile::path_of(name))?;
    #[cfg(target_os = "linux")]
    let alias = Some(super::system::bind_abstract(name)?);
    #[cfg(not(target_os = "linux"))]
    let alias = None;
    Ok(BoundSocket { file: Some(file), socket, alias, name: Some(name.to_vec()) })
}

/// The address at which a client reaches `@NAME`.
///
/// # Errors
/// The name is too long.
pub fn local_address(name: &[u8]) -> io::Result<SocketAddr> {
    SocketAddr::from_pathname(SocketFile::path_of(name))
}

/// The address family of a socket.
///
/// # Errors
/// The descriptor is not a socket.
pub fn socket_family(socket: BorrowedFd<'_>) -> Result<AddressFamily> {
    Ok(net::getsockname(socket)?.address_family())
}

/// Writes once, without raising SIGPIPE.
pub fn send(socket: BorrowedFd<'_>, bytes: &[u8]) -> Result<usize> {
    net::send(socket, bytes.get(..WRITE_BYTES_MAX).unwrap_or(bytes), SEND_FLAGS)
}

/// As [`send`], from several buffers.
pub fn send_parts(socket: BorrowedFd<'_>, parts: &[IoSlice<'_>]) -> Result<usize> {
    match parts.split_at(parts_that_fit(parts.iter().map(|part| part.len()))) {
        ([], [long, ..]) => send(socket, long),
        (parts, _) => net::sendmsg(socket, parts, &mut SendAncillaryBuffer::default(), SEND_FLAGS),
    }
}

/// How many buffers of these lengths one write may have.
fn parts_that_fit(lengths: impl Iterator<Item = usize>) -> usize {
    let room = lengths.take(PARTS_MAX).scan(WRITE_BYTES_MAX, |room, len| {
        *room = room.checked_sub(len)?;
        Some(())
    });
    room.count()
}

/// The number of a network interface.
#[expect(unsafe_code, reason = "rustix has this call on Linux only")]
pub fn interface_index(name: &str) -> Option<u32> {
    let name = CString::new(name).ok()?;
    // SAFETY: a string with a NUL, which outlives the call.
    Some(unsafe { libc::if_nametoindex(name.as_ptr()) }).filter(|index| *index != 0)
}

/// Distinguishes a socket from others that had or will have its descriptor: its own address and port.
pub type SocketId = std::net::SocketAddr;

pub fn socket_id(tcp: &TcpStream) -> Option<SocketId> {
    tcp.local_addr().ok()
}

/// Sends bytes at once. `TCP_NOPUSH` would hold them back for seconds if no others follow.
pub fn send_deferred(mut tcp: &TcpStream, bytes: &[u8]) -> io::Result<usize> {
    tcp.write(bytes)
}

/// Limits how long a read or a write waits.
pub fn set_timeouts(tcp: &TcpStream, timeout: Duration) -> io::Result<()> {
    match tcp.set_read_timeout(Some(timeout)).and_then(|()| tcp.set_write_timeout(Some(timeout))) {
        // macOS sets no option on a connection that has ended. Nothing waits on it, and the next read tells why it ended.
        Err(error) if error.raw_os_error() == Some(libc::EINVAL) => Ok(()),
        set => set,
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::net::UnixStream;

    use super::*;

    #[test]
    fn a_write_stays_within_the_limits_of_the_bsds() {
        assert_eq!(parts_that_fit([1; 2000].into_iter()), PARTS_MAX);
        assert_eq!(parts_that_fit([WRITE_BYTES_MAX - 1, 1, 1, 0].into_iter()), 2);
        assert_eq!(parts_that_fit([WRITE_BYTES_MAX + 1, 1].into_iter()), 0);
        let (near, _far) = UnixStream::pair().unwrap();
        assert_eq!(send_parts(near.as_fd(), &[IoSlice::new(b"x"); 2000]), Ok(PARTS_MAX));
    }

    #[test]
    fn the_small_buffers_of_a_unix_socket_are_enlarged() {
        let (near, _far) = UnixStream::pair().unwrap();
        sockopt::set_socket_send_buffer_size(&near, 8192).unwrap();
        adopt_socket(near.as_fd()).unwrap();
        assert!(sockopt::socket_send_buffer_size(&near).unwrap() >= UNIX_BUFFER_BYTES);
    }

    #[test]
    fn a_name_is_a_file_in_the_working_directory_while_it_is_bound() {
        let bound = bind_local(None).unwrap();
        let path = format!("@{}", str::from_utf8(bound.local_name().unwrap()).unwrap());
        net::listen(&bound, 1).unwrap();
        UnixStream::connect(&path).unwrap();
        drop(bound);
        assert_eq!(UnixStream::connect(&path).unwrap_err().kind(), io::ErrorKind::NotFound);
    }
}
