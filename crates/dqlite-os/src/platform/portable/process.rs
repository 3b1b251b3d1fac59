//! Clock and limits on POSIX systems.
#![expect(unsafe_code, reason = "rustix lacks this call")]

use std::io;
use std::os::fd::RawFd;
use std::time::{Duration, Instant, SystemTime};

use rustix::io::Errno;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

pub use super::system::boot_time;

/// The first limit for open files that is tried where there is no hard one.
const DESCRIPTORS_MAX: u64 = 1 << 20;

/// How many file descriptors the process may have now. Unlike `RLIMIT_NOFILE`, this includes `kern.maxfilesperproc`.
pub fn descriptor_limit() -> u64 {
    // SAFETY: takes no argument.
    u64::try_from(unsafe { libc::getdtablesize() }).unwrap_or(u64::MAX)
}

/// Raises the limit for open files as far as the process may. macOS has no hard limit, but refuses more than
/// `kern.maxfilesperproc`.
pub fn raise_descriptor_limit() -> io::Result<()> {
    let limit = getrlimit(Resource::Nofile);
    let mut wanted = limit.maximum.unwrap_or(DESCRIPTORS_MAX);
    while limit.current.is_some_and(|current| current < wanted) {
        match setrlimit(Resource::Nofile, Rlimit { current: Some(wanted), ..limit }) {
            Err(Errno::INVAL) => wanted /= 2,
            set => return Ok(set?),
        }
    }
    Ok(())
}

/// The highest open descriptor, if the system tells it. POSIX has no such call.
pub fn highest_descriptor() -> Option<RawFd> {
    None
}

/// A point in time, ordered by the monotonic clock.
///
/// That clock may stop while the machine is suspended, but the time of day does not. An age is the larger of both, so
/// setting the time can make data older, but never younger. Unlike [`boot_time`], reading it never waits.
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
