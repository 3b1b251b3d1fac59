//! The standby: an idle loop thread that can take the event loop over. While there is none, the SQL threads run all statements.

use std::io;
use std::time::Duration;

use dqlite_os::threads::{Demand, allowance};

use super::EventLoop;
use crate::base::Time;
use crate::base::limits::SQL_STACK_BYTES;
use crate::runtime::os::threads;
use crate::runtime::sql::overruns;

/// Delay before another attempt to start the thread.
const RETRY: Duration = Duration::from_secs(1);

/// The thread that runs the loop, and the standby. Each further loop thread stands for a statement that has overrun.
const ESSENTIAL_THREADS: usize = 2;

/// The standby of the thread that runs the loop.
pub(super) struct Standby {
    /// When to start it; `None` once it was started.
    due: Option<Time>,
}

impl Standby {
    pub(super) fn new(is_there: bool) -> Self {
        Self { due: (!is_there).then(Time::default) }
    }

    /// Calls `start` if the thread is missing and the last attempt was a while ago. It returns whether there is a standby now.
    pub(super) fn provide(&mut self, now: Time, start: impl FnOnce() -> bool) {
        if self.due.take_if(|due| *due <= now).is_some() && !start() {
            self.due = Some(now.after(RETRY));
        }
    }
}

impl EventLoop {
    /// Starts a standby if the process's limits allow it, and returns whether there is one.
    pub(super) fn start_standby(&mut self, start: impl FnOnce() -> io::Result<()>) -> bool {
        if self.handle.parked.has_idle_thread() {
            return true;
        }
        let running = self.handle.parked.threads();
        let trials_max = overruns::trials_max(threads::processors());
        let allowed = allowance(Demand {
            running,
            stack_bytes: SQL_STACK_BYTES,
            essential: ESSENTIAL_THREADS,
            basic: ESSENTIAL_THREADS + 1,
            most: ESSENTIAL_THREADS + 2 * trials_max,
            leaves: 0,
        });
        // No trial may use up the last standby, which statements that are known to be short need. One is always allowed, or under
        // a tight limit every new text would go to another thread.
        self.overruns.set_trials_max(allowed.threads.saturating_sub(ESSENTIAL_THREADS).clamp(1, trials_max));
        if allowed.threads <= running {
            return false;
        }
        let Err(error) = start() else { return true };
        let text = format!("no thread for a takeover, so SQL threads run all statements: {error}");
        self.sockets.logged.warn(&text, self.clock.now());
        false
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::Standby;
    use crate::base::Time;

    #[test]
    fn a_thread_that_found_no_room_is_started_when_there_is_some() {
        let mut attempts = Vec::new();
        let mut standby = Standby::new(false);
        for tenth in 10..50 {
            let now = Time(0).after(Duration::from_millis(100) * tenth);
            standby.provide(now, || {
                attempts.push(tenth);
                tenth >= 25
            });
        }
        assert_eq!(attempts, [10, 20, 30]);
        Standby::new(true).provide(Time(1), || unreachable!("there is one"));
    }
}
