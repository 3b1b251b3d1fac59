//! Clocks: the rest of the runtime reads them only here.
#![expect(clippy::disallowed_methods, reason = "this is the seam through which time comes in")]

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use crate::base::Time;
use crate::platform;

/// A monotonic clock with its origin at its own start. It keeps running while the machine is suspended:
/// leases and the staleness of follower reads rely on that.
#[derive(Clone, Copy, Debug)]
pub struct Clock(u64);

impl Clock {
    /// A clock that starts now.
    pub fn start() -> Self {
        Self(boot_ns())
    }

    /// Nanoseconds since the start.
    pub fn now(&self) -> Time {
        Time(boot_ns().saturating_sub(self.0))
    }
}

/// Processor time of the calling thread.
pub fn thread_cpu() -> Duration {
    platform::thread_cpu_time()
}

/// Nanoseconds since 1970.
pub fn wall_ns() -> u64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    u64::try_from(since.as_nanos()).unwrap_or(u64::MAX)
}

/// Nanoseconds since the machine started.
pub fn boot_ns() -> u64 {
    u64::try_from(platform::boot_time().as_nanos()).unwrap_or(u64::MAX)
}

/// Milliseconds since the machine started, as snapshot names carry them.
pub fn boot_ms() -> u64 {
    boot_ns() / 1_000_000
}
