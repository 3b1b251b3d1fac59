//! The clock of `linux.rs` for macOS and FreeBSD. Their monotonic clocks may stop while the machine is suspended, but the
//! time of day does not. An age is the larger of both, so setting the time can make data older, but never younger.

use std::time::{Duration, Instant, SystemTime};

/// A point in time, ordered by the monotonic clock.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Uptime(Instant, SystemTime);

impl Uptime {
    /// A step of the time of day moves this clock and a node's by different amounts.
    pub const RUNS_WITH_NODES: bool = false;

    pub fn now() -> Self {
        Self(Instant::now(), SystemTime::now())
    }

    pub fn elapsed(self) -> Duration {
        self.0.elapsed().max(self.1.elapsed().unwrap_or_default())
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::Uptime;

    #[test]
    fn an_age_includes_a_suspension_and_ignores_a_clock_that_is_set_back() {
        let Uptime(monotonic, day) = Uptime::now();
        let second = Duration::from_secs(1);
        assert!(Uptime(monotonic, day - 3600 * second).elapsed() >= 3600 * second);
        assert!(Uptime(monotonic - second, day + 3600 * second).elapsed() >= second);
    }
}
