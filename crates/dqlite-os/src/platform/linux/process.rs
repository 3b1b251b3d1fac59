//! Clock and limits on Linux.

use std::io;
use std::os::fd::RawFd;
use std::time::Duration;

use rustix::fs::{Mode, OFlags, RawDir, open};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use rustix::time::ClockId;

use crate::platform::posix::read_clock;

/// Time since the machine started. It never goes back, and runs on while the machine is suspended.
pub fn boot_time() -> Duration {
    read_clock(ClockId::Boottime)
}

/// How many file descriptors the process may have now.
pub fn descriptor_limit() -> u64 {
    getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX)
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

/// A point in time, for the age of data. Unlike `Instant`, it includes suspensions of the machine.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Uptime(Duration);

impl Uptime {
    /// Whether this clock and that of a node on this machine differ only by a constant.
    pub const RUNS_WITH_NODES: bool = true;

    pub fn now() -> Self {
        Self(boot_time())
    }

    pub fn elapsed(self) -> Duration {
        Self::now().0.saturating_sub(self.0)
    }
}
