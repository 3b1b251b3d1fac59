//! Calls that only Linux has. `portable.rs` has the same functions for other systems.

mod cgroup;

use std::fs::File;
use std::io;
use std::net::SocketAddr;
use std::num::NonZeroU64;
use std::os::fd::{AsFd, RawFd};
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::SocketAddr as UnixAddress;

use rustix::fs::{Advice, Mode, OFlags, RawDir, fadvise, open};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

pub use cgroup::memory_limit;

/// What `connect` gives on a Unix socket with a full backlog.
pub const BACKLOG_FULL: io::ErrorKind = io::ErrorKind::WouldBlock;

/// The NAME of the library's `@NAME` for the node that listens on `public`: an abstract socket.
pub fn private_name(public: SocketAddr) -> io::Result<String> {
    Ok(format!("dqlite-node-{public}"))
}

/// The same for a node without a port. It is random, so that no other user takes it first.
pub fn random_private_name() -> io::Result<String> {
    Ok(format!("dqlite-node-{:016x}", getrandom::u64().map_err(io::Error::other)?))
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

/// Makes a file or a directory durable.
pub fn sync(file: &File) -> io::Result<()> {
    file.sync_all()
}

/// Has the disk write this part of a file soon, so that a later sync has less to do.
pub fn write_back(file: &File, offset: u64, length: NonZeroU64) -> io::Result<()> {
    Ok(fadvise(file, offset, Some(length), Advice::DontNeed)?)
}

/// Raises the limit for open files as far as the process may.
pub fn raise_descriptor_limit() -> io::Result<()> {
    let limit = getrlimit(Resource::Nofile);
    Ok(setrlimit(Resource::Nofile, Rlimit { current: limit.maximum, ..limit })?)
}

/// The highest open descriptor, if the system tells it. This allocates nothing, so a forked child may call it.
pub fn highest_descriptor() -> Option<RawFd> {
    let list = open(c"/proc/self/fd", OFlags::RDONLY | OFlags::CLOEXEC, Mode::empty()).ok()?;
    let mut buffer = [std::mem::MaybeUninit::uninit(); 2048];
    let mut entries = RawDir::new(list, &mut buffer);
    let mut highest = None;
    while let Some(entry) = entries.next() {
        highest = highest.max(entry.ok()?.file_name().to_str().ok()?.parse().ok());
    }
    highest
}
