//! Clocks: only this file reads them.
#![expect(clippy::disallowed_methods, reason = "this is the seam through which time comes in")]

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use crate::base::Time;

/// A monotonic clock with its origin at its own start. It runs on while the machine is suspended: leases and the
/// staleness of follower reads rely on that.
#[derive(Clone, Copy, Debug)]
pub struct Clock(u64);

impl Clock {
    /// A clock that starts now.
    #[must_use]
    pub fn start() -> Self {
        Self(boot_ns())
    }

    /// Nanoseconds since the start.
    #[must_use]
    pub fn now(&self) -> Time {
        Time(boot_ns().saturating_sub(self.0))
    }
}

/// Processor time of the calling thread.
#[must_use]
pub fn thread_cpu() -> Duration {
    let used = rustix::time::clock_gettime(rustix::time::ClockId::ThreadCPUTime);
    Duration::new(u64::try_from(used.tv_sec).unwrap_or(0), u32::try_from(used.tv_nsec).unwrap_or(0))
}

/// Nanoseconds since 1970.
#[must_use]
pub fn wall_ns() -> u64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    u64::try_from(since.as_nanos()).unwrap_or(u64::MAX)
}

/// Nanoseconds since the machine started.
#[must_use]
pub fn boot_ns() -> u64 {
    let now = rustix::time::clock_gettime(rustix::time::ClockId::Boottime);
    u64::try_from(now.tv_sec).unwrap_or(0) * 1_000_000_000 + u64::try_from(now.tv_nsec).unwrap_or(0)
}

/// Milliseconds since the machine started, as snapshot names carry them.
#[must_use]
pub fn boot_ms() -> u64 {
    boot_ns() / 1_000_000
}
