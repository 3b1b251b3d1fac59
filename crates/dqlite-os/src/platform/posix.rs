//! Calls that both implementations share.

use std::fs::{File, OpenOptions};
use std::io;
use std::os::fd::BorrowedFd;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;
use std::time::Duration;

use rustix::io::Errno;
use rustix::net::sockopt;
use rustix::process::{Resource, getrlimit};
use rustix::time::{ClockId, DynamicClockId, Timespec, clock_gettime, clock_gettime_dynamic};

/// Silence after which a connection is probed. It costs a packet a minute. Without it, machines that vanished
/// would keep their descriptors, and transactions, forever.
pub const KEEPALIVE_IDLE: Duration = Duration::from_secs(60);

/// The time between two probes.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(10);

/// The number of unanswered probes after which the connection is closed.
const KEEPALIVE_PROBES: u32 = 6;

/// The flag of `mmap` for pages that mostly stay untouched. Without it, Linux refuses mappings larger than memory.
#[cfg(target_os = "linux")]
pub const MAP_UNRESERVED: i32 = libc::MAP_NORESERVE;
/// Other systems need no such flag.
#[cfg(not(target_os = "linux"))]
pub const MAP_UNRESERVED: i32 = 0;

/// The process's limit for writable address space in bytes, if it has one.
pub fn address_space_limit() -> Option<u64> {
    [Resource::As, Resource::Data].into_iter().filter_map(|limit| getrlimit(limit).current).min()
}

/// Whether the error says that the system or file system lacks the operation. `ENOTSUP` is a distinct error code on
/// macOS, and ZFS answers `EINVAL`.
pub fn is_unsupported(error: Errno) -> bool {
    [Errno::OPNOTSUPP, Errno::NOTSUP, Errno::NOSYS, Errno::INVAL].contains(&error)
}

/// Whether an optional call cannot be used: it is unsupported, or a sandbox's filter refuses it.
pub fn is_unavailable(error: Errno) -> bool {
    is_unsupported(error) || [Errno::PERM, Errno::ACCESS].contains(&error)
}

/// Enables TCP keep-alive: the system checks silent connections.
///
/// # Errors
/// The socket is of another family, for example.
pub fn keep_alive(tcp: BorrowedFd<'_>) -> rustix::io::Result<()> {
    sockopt::set_socket_keepalive(tcp, true)?;
    sockopt::set_tcp_keepidle(tcp, KEEPALIVE_IDLE)?;
    sockopt::set_tcp_keepintvl(tcp, KEEPALIVE_INTERVAL)?;
    sockopt::set_tcp_keepcnt(tcp, KEEPALIVE_PROBES)
}

/// Time since an arbitrary moment, or zero if the clock fails. An allocator may call it, since it does not allocate, wait
/// or panic.
pub fn monotonic_time() -> Duration {
    clock_gettime_dynamic(DynamicClockId::Known(ClockId::Monotonic)).map_or(Duration::ZERO, duration)
}

/// Processor time of the calling thread.
pub fn thread_cpu_time() -> Duration {
    read_clock(ClockId::ThreadCPUTime)
}

pub(super) fn read_clock(clock: ClockId) -> Duration {
    duration(clock_gettime(clock))
}

fn duration(now: Timespec) -> Duration {
    Duration::new(u64::try_from(now.tv_sec).unwrap_or(0), u32::try_from(now.tv_nsec).unwrap_or(0))
}

/// Options for a file that only its owner may read and write.
pub(super) fn private_file() -> OpenOptions {
    let mut options = OpenOptions::new();
    options.read(true).write(true).mode(0o600);
    options
}

/// Creates a file with a random name, and deletes the name.
pub(super) fn create_and_unlink(directory: &Path) -> io::Result<File> {
    let mut random = [0; 16];
    getrandom::fill(&mut random).map_err(io::Error::other)?;
    let path = directory.join(format!("dqlite-tmp-{:032x}", u128::from_ne_bytes(random)));
    let file = private_file().create_new(true).open(&path)?;
    std::fs::remove_file(&path)?;
    Ok(file)
}
