//! Calls that both implementations share.

use std::fs::{File, OpenOptions};
use std::io;
use std::os::fd::BorrowedFd;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;
use std::time::Duration;

use rustix::io::Errno;
use rustix::net::sockopt;
use rustix::time::{ClockId, clock_gettime};

use crate::base::limits::{KEEPALIVE_IDLE, KEEPALIVE_INTERVAL, KEEPALIVE_PROBES};

/// Whether the error says that the system or file system lacks the operation. `ENOTSUP` is a number of its own on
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

/// Processor time of the calling thread.
pub fn thread_cpu_time() -> Duration {
    read_clock(ClockId::ThreadCPUTime)
}

pub(super) fn read_clock(clock: ClockId) -> Duration {
    let now = clock_gettime(clock);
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
