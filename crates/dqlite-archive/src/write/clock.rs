//! Decides whether the wall clock may make objects expire: only after it has kept pace with the monotonic clock for a while.

use std::time::Duration;

/// Time services correct a wrong clock sooner.
const PROBATION_MAX: Duration = Duration::from_secs(3600);

/// A smaller correction does not begin a new probation.
const STEP_MIN: Duration = Duration::from_secs(60);

pub struct SteadyClock {
    probation: Duration,
    /// The last reading of the wall clock, and the uptime then.
    last: (Duration, Duration),
    /// The uptime at which the last step was seen.
    steady_since: Duration,
}

impl SteadyClock {
    /// `wall` is the time since 1970 at an uptime of zero.
    pub fn new(keep_for: Duration, wall: Duration) -> Self {
        Self {
            probation: keep_for.min(PROBATION_MAX),
            last: (wall, Duration::ZERO),
            steady_since: Duration::ZERO,
        }
    }

    /// Takes a reading of both clocks, and returns whether the wall clock can be trusted.
    pub fn handle_reading(&mut self, wall: Duration, uptime: Duration) -> bool {
        let expected = self.last.0.saturating_add(uptime.saturating_sub(self.last.1));
        if wall.abs_diff(expected) >= STEP_MIN.min(self.probation) {
            self.steady_since = uptime;
        }
        self.last = (wall, uptime);
        uptime.saturating_sub(self.steady_since) >= self.probation
    }
}

#[cfg(test)]
mod tests {
    use super::{Duration, SteadyClock};

    #[test]
    fn a_clock_is_trusted_an_hour_after_the_start_and_after_each_step() {
        let minutes = |count: u64| Duration::from_secs(count * 60);
        let mut clock = SteadyClock::new(minutes(10_000), minutes(500));
        let readings = [(559, 59), (560, 60), (9061, 61), (9120, 120), (621, 121), (680, 180), (681, 181)];
        let trusted = readings.map(|(wall, uptime)| clock.handle_reading(minutes(wall), minutes(uptime)));
        assert_eq!(trusted, [false, true, false, false, false, false, true]);
    }
}
