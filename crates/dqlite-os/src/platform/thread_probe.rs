//! What other threads can learn about one thread: its processor time, and whether it sleeps.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

#[derive(Debug)]
pub struct ThreadProbe {
    clock: libc::clockid_t,
    /// The file with the thread's state. Only Linux has one.
    stat: Option<PathBuf>,
}

#[expect(unsafe_code, reason = "calls the C library")]
impl ThreadProbe {
    /// A probe of the calling thread.
    pub fn current() -> Self {
        let stat =
            fs::read_link("/proc/thread-self").ok().map(|task| Path::new("/proc").join(task).join("stat"));
        #[cfg(not(target_os = "macos"))]
        {
            let mut clock = 0;
            // SAFETY: the calling thread is alive, and the out-pointer is valid.
            if unsafe { libc::pthread_getcpuclockid(libc::pthread_self(), &raw mut clock) } == 0 {
                return Self { clock, stat };
            }
        }
        Self { clock: libc::CLOCK_MONOTONIC, stat }
    }

    /// On macOS this is the elapsed time instead. `None` if the thread has ended, or a sandbox refuses the call.
    pub fn processor_time(&self) -> Option<Duration> {
        // SAFETY: the structure has only integers, and the out-pointer is valid. The system checks the clock's ID.
        let (code, now) = unsafe {
            let mut now: libc::timespec = std::mem::zeroed();
            (libc::clock_gettime(self.clock, &raw mut now), now)
        };
        let time = Duration::new(u64::try_from(now.tv_sec).ok()?, u32::try_from(now.tv_nsec).ok()?);
        (code == 0).then_some(time)
    }

    /// Whether the thread waits for something other than a processor. `None` if the system does not tell, or if the thread
    /// waits within the kernel: that may be for a disk, or only for a lock on the process's memory.
    pub fn is_asleep(&self) -> Option<bool> {
        // A snap logs each refusal.
        static IS_FORBIDDEN: AtomicBool = AtomicBool::new(false);
        let stat = fs::read(self.stat.as_ref().filter(|_| !IS_FORBIDDEN.load(Relaxed))?);
        IS_FORBIDDEN.fetch_or(
            stat.as_ref().is_err_and(|it| it.kind() == std::io::ErrorKind::PermissionDenied),
            Relaxed,
        );
        // The state follows the thread's name, which is in parentheses.
        let state = *stat.ok()?.rsplit(|byte| *byte == b')').next()?.get(1)?;
        (state != b'D').then_some(state != b'R')
    }
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use super::ThreadProbe;
    use crate::platform::thread_cpu_time;

    #[test]
    #[expect(clippy::disallowed_methods, reason = "a thread of the test")]
    fn another_thread_reads_the_processor_time_of_this_one_and_sees_it_sleep() {
        let probe = ThreadProbe::current();
        assert_eq!(probe.is_asleep(), Some(false));
        let before = thread_cpu_time();
        let watch = || {
            while probe.is_asleep() != Some(true) {
                std::thread::yield_now();
            }
            probe.processor_time().unwrap()
        };
        let read = std::thread::scope(|scope| scope.spawn(watch).join()).unwrap();
        assert!(before <= read && read <= thread_cpu_time());
    }
}
