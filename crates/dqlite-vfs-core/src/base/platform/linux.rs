//! A clock for the age of data. Unlike `Instant` it runs on while the machine is suspended. `portable.rs` has one for other
//! systems.

use std::time::Duration;

use rustix::time::{ClockId, clock_gettime};

/// The time since the machine started.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Uptime(Duration);

impl Uptime {
    /// Whether this clock and that of a node on this machine differ only by a constant.
    pub const RUNS_WITH_NODES: bool = true;

    pub fn now() -> Self {
        Self(Duration::try_from(clock_gettime(ClockId::Boottime)).unwrap_or_default())
    }

    pub fn elapsed(self) -> Duration {
        Self::now().0.saturating_sub(self.0)
    }
}
