//! Boot time for systems whose monotonic clock stops while the machine is suspended, such as FreeBSD.
//!
//! The wall clock is set forward when the machine resumes, so its forward steps are added. Other forward steps look
//! the same and count too: timers expire early then. Backward steps are ignored.
//!
//! A follower's promise must not expire early. So a step counts only after a wait for the longest promise: all that
//! were made before it have then really ended. For the node this is a pause like any other.

use std::sync::atomic::{AtomicI64, Ordering::SeqCst};
use std::time::Duration;

use rustix::time::ClockId;

use crate::platform::PROMISE_MAX;
use crate::platform::posix::read_clock;

/// Smaller differences between the clocks come from their resolution.
const STEP_NS_MIN: i64 = 10_000_000;

/// Time since the machine started. It never goes back, and includes the suspensions since the first call.
#[expect(clippy::disallowed_methods, reason = "time itself has to pass")]
pub fn boot_time() -> Duration {
    static STEPS: Steps = Steps::new();
    let read = |clock| i64::try_from(read_clock(clock).as_nanos()).unwrap_or(i64::MAX);
    let clocks = || [ClockId::Monotonic, ClockId::Realtime, ClockId::Monotonic].map(read);
    Duration::from_nanos(STEPS.now(clocks, std::thread::sleep).unsigned_abs())
}

/// The steps of the wall clock, in nanoseconds: wall = monotonic + origin + forward. It has no lock, which a forked
/// process could inherit in the locked state.
struct Steps {
    /// Only decreases, with each backward step. The first reading looks like one.
    origin: AtomicI64,
    /// Only increases, with each forward step.
    forward: AtomicI64,
}

impl Steps {
    const fn new() -> Self {
        Self { origin: AtomicI64::new(i64::MAX), forward: AtomicI64::new(0) }
    }

    /// `read` gives the wall clock between two readings of the monotonic one, so that a thread that is preempted
    /// sees no step.
    fn now(&self, read: impl Fn() -> [i64; 3], wait: impl FnOnce(Duration)) -> i64 {
        // Before the clocks: an old reading must not meet the state after a later step.
        let origin = self.origin.load(SeqCst);
        let forward = self.forward.load(SeqCst);
        let [before, wall, mut after] = read();
        let forward_min = (wall - after).saturating_sub(origin);
        let origin_max = wall - before - forward;
        if forward_min > forward + STEP_NS_MIN {
            wait(PROMISE_MAX);
            self.forward.fetch_max(forward_min, SeqCst);
            [_, _, after] = read();
        } else if origin_max < origin - STEP_NS_MIN {
            self.origin.fetch_min(origin_max, SeqCst);
        }
        after + self.forward.load(SeqCst)
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;
    use std::time::Duration;

    use super::{PROMISE_MAX, Steps};

    const SECOND: i64 = 1_000_000_000;

    #[test]
    fn a_suspension_counts_but_neither_a_backward_step_nor_a_preemption() {
        let steps = Steps::new();
        for (what, clocks, expected) in [
            ("first", [10, 5000, 10], 10),
            ("later", [11, 5001, 11], 11),
            ("preempted before the wall clock", [12, 5005, 15], 15),
            ("preempted after it", [16, 5006, 19], 19),
            ("suspended for a minute", [20, 5070, 20], 80),
            ("later", [21, 5071, 21], 81),
            ("set back", [22, 72, 22], 82),
            ("suspended for 2 s", [23, 75, 23], 85),
        ] {
            assert_eq!(steps.now(|| clocks.map(|clock| clock * SECOND), drop), expected * SECOND, "{what}");
        }
    }

    #[test]
    fn a_forward_step_ends_no_promise_early() {
        let nanos = |time: Duration| i64::try_from(time.as_nanos()).unwrap();
        for step in [SECOND / 50, SECOND / 2, 3600 * SECOND] {
            let steps = Steps::new();
            let real = Cell::new(0);
            let ahead = Cell::new(5000 * SECOND);
            let clocks = || [real.get(), real.get() + ahead.get(), real.get()];
            let now = || steps.now(clocks, |time| real.set(real.get() + nanos(time)));
            assert_eq!((now(), real.get()), (0, 0), "no wait without a step");
            ahead.set(ahead.get() + step);
            let waited = nanos(PROMISE_MAX);
            assert_eq!([now(), now(), real.get()], [waited + step, waited + step, waited]);
        }
    }
}
