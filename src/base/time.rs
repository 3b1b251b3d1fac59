//! Monotonic time, passed as an argument because state machines never read a clock.

use std::time::Duration;

/// Nanoseconds of a monotonic clock since an arbitrary origin.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Time(pub u64);

impl Time {
    /// Returns the earliest of these times. It compares plain integers because the optimised `min` of options reads the
    /// uninitialised payload of `None`, which is harmless but is reported by memory checkers.
    pub fn earliest<const N: usize>(times: [Option<Self>; N]) -> Option<Self> {
        const NEVER: Time = Time(u64::MAX);
        let first = times.into_iter().map(|time| time.unwrap_or(NEVER)).min();
        first.filter(|first| *first != NEVER)
    }

    /// This time plus `duration`, saturating.
    #[must_use]
    pub fn after(self, duration: Duration) -> Self {
        Self(self.0.saturating_add(u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX)))
    }

    /// This time minus `duration`, saturating.
    #[must_use]
    pub fn before(self, duration: Duration) -> Self {
        Self(self.0.saturating_sub(u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX)))
    }

    /// How long ago `earlier` was; zero when it lies in the future.
    pub fn since(self, earlier: Self) -> Duration {
        Duration::from_nanos(self.0.saturating_sub(earlier.0))
    }
}
