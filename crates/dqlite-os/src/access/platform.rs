//! The calls on Unix sockets and shared memory that differ between operating systems.
#![expect(unsafe_code, reason = "rustix cannot tell the user of every peer")]

use std::fs::File;
use std::io::{self, IoSlice, IoSliceMut};
use std::mem::MaybeUninit;
use std::os::fd::{AsRawFd, BorrowedFd, OwnedFd};
use std::os::unix::net::SocketAddr;

use rustix::io::{FdFlags, Result, fcntl_setfd};
use rustix::net::{
    self, RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, SendAncillaryBuffer, SendAncillaryMessage,
    SendFlags,
};

/// The address for the name in an access file: a path, or an abstract name.
pub(crate) fn address_of(name: &str) -> io::Result<SocketAddr> {
    #[cfg(target_os = "linux")]
    if !name.starts_with('/') {
        return <SocketAddr as std::os::linux::net::SocketAddrExt>::from_abstract_name(name);
    }
    SocketAddr::from_pathname(name)
}

/// No write raises SIGPIPE. On macOS an option of the socket ensures that.
#[cfg(target_vendor = "apple")]
const SEND_FLAGS: SendFlags = SendFlags::empty();
#[cfg(not(target_vendor = "apple"))]
const SEND_FLAGS: SendFlags = SendFlags::NOSIGNAL;

/// Writes once.
pub fn send(socket: BorrowedFd<'_>, bytes: &[u8]) -> Result<usize> {
    net::send(socket, bytes, SEND_FLAGS)
}

/// Writes once, and does not wait for room.
pub fn send_at_once(socket: BorrowedFd<'_>, bytes: &[u8]) -> Result<usize> {
    net::send(socket, bytes, SEND_FLAGS | SendFlags::DONTWAIT)
}

/// Sends a byte with a descriptor, for [`receive_descriptor`].
///
/// # Errors
/// The system's error.
pub fn send_descriptor(socket: BorrowedFd<'_>, byte: u8, descriptor: BorrowedFd<'_>) -> Result<()> {
    let descriptors = [descriptor];
    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
    let mut control = SendAncillaryBuffer::new(&mut space);
    control.push(SendAncillaryMessage::ScmRights(&descriptors));
    net::sendmsg(socket, &[IoSlice::new(&[byte])], &mut control, SEND_FLAGS).map(drop)
}

/// An empty file without a name, which cannot shrink.
#[cfg(target_os = "linux")]
pub(crate) fn memory_file() -> io::Result<File> {
    use rustix::fs::{MemfdFlags, SealFlags, fcntl_add_seals, memfd_create};

    let file = memfd_create(c"dqlite-reads", MemfdFlags::CLOEXEC | MemfdFlags::ALLOW_SEALING)?;
    fcntl_add_seals(&file, SealFlags::SHRINK)?;
    Ok(file.into())
}

/// An empty file without a name.
#[cfg(not(target_os = "linux"))]
pub(crate) fn memory_file() -> io::Result<File> {
    use std::os::unix::fs::OpenOptionsExt;

    let path = std::env::temp_dir().join(format!("dqlite-reads-{}", crate::access::message::random_hex()?));
    let file = File::options().read(true).write(true).create_new(true).mode(0o600).open(&path)?;
    std::fs::remove_file(path).map(|()| file)
}

/// Whether `out` was filled from the system's cache, without waiting for the disk. `None` if the system has no such call.
#[cfg(target_os = "linux")]
pub(crate) fn read_cached(file: &File, offset: u64, out: &mut [u8]) -> Option<bool> {
    use rustix::io::{Errno, ReadWriteFlags, preadv2};

    let len = out.len();
    match preadv2(file, &mut [IoSliceMut::new(out)], offset, ReadWriteFlags::NOWAIT) {
        Err(Errno::OPNOTSUPP | Errno::NOSYS) => None,
        read => Some(read == Ok(len)),
    }
}

/// Only Linux can read without waiting for the disk.
#[cfg(not(target_os = "linux"))]
pub(crate) fn read_cached(_file: &File, _offset: u64, _out: &mut [u8]) -> Option<bool> {
    None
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
pub fn peer_credentials(socket: BorrowedFd<'_>) -> Result<libc::ucred> {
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
///
/// # Errors
/// The system's error.
#[cfg(not(target_os = "linux"))]
pub fn peer_user(socket: BorrowedFd<'_>) -> io::Result<u32> {
    let mut user = u32::MAX;
    let mut group = u32::MAX;
    // SAFETY: the system writes two numbers into locals.
    let returned = unsafe { libc::getpeereid(socket.as_raw_fd(), &raw mut user, &raw mut group) };
    if returned == 0 { Ok(user) } else { Err(io::Error::last_os_error()) }
}

/// Receives a byte, unless the stream has ended, and the descriptor that came with it.
///
/// # Errors
/// The system's error.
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
    Ok((byte.first().copied().filter(|_| received.bytes > 0), descriptor))
}
