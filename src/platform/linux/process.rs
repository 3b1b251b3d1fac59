//! Clock and limits on Linux.

use std::time::Duration;

use rustix::process::{Resource, getrlimit};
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
