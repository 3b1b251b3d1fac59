//! The Unix socket between the server's network layer and the library in the same process.

use std::io;
use std::net::SocketAddr;
use std::os::fd::AsFd;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::SocketAddr as UnixAddress;

use crate::platform::abstract_name::abstract_name;

/// The error of `connect` on a Unix socket with a full backlog.
pub const BACKLOG_FULL: io::ErrorKind = io::ErrorKind::WouldBlock;

/// The NAME of the library's `@NAME` for the node that listens on `public`: an abstract socket. It is random, so that no
/// other user takes it first.
pub fn private_name(public: SocketAddr) -> io::Result<String> {
    let random = getrandom::u64().map_err(io::Error::other)?;
    Ok(abstract_name(&format!("dqlite-node-{}-{random:016x}", public.port())))
}

/// Like `private_name`, for a node without a port.
pub fn random_private_name() -> io::Result<String> {
    private_name(([0; 4], 0).into())
}

/// The path by which `tokio` connects to the library's `@NAME`.
pub fn private_path(name: &str) -> String {
    format!("\0{name}")
}

/// Gives a Unix socket buffers for a stream of any size. Linux's have that size already.
pub fn enlarge_buffers(_socket: &impl AsFd) {}

/// The NAME of a socket that the library has bound as `@NAME`.
pub fn socket_name(address: &rustix::net::SocketAddrUnix) -> Option<&[u8]> {
    address.abstract_name().or(address.path_bytes())
}

pub fn abstract_address(name: &[u8]) -> io::Result<UnixAddress> {
    UnixAddress::from_abstract_name(name)
}
