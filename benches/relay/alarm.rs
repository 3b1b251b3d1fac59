//! The timer of the relay. The timeout of a poll counts whole milliseconds, which is a whole round trip.

use std::io;
use std::os::fd::OwnedFd;
use std::time::{Duration, Instant};

use rustix::time::{
    Itimerspec, TimerfdClockId, TimerfdFlags, TimerfdTimerFlags, Timespec, timerfd_create, timerfd_settime,
};

/// By so much the estimate of the lateness moves with each ring.
const LATENESS_STEP: Duration = Duration::from_micros(1);

/// More lateness than this is not made up for: it comes from a busy processor, and passes.
const LATENESS_MAX: Duration = Duration::from_micros(100);

/// A timer that a poll can wait for, and that knows how late it usually wakes its thread.
pub struct Alarm {
    pub timer: OwnedFd,
    due: Option<Instant>,
    lateness: Duration,
}

impl Alarm {
    pub fn new() -> io::Result<Self> {
        let timer =
            timerfd_create(TimerfdClockId::Monotonic, TimerfdFlags::NONBLOCK | TimerfdFlags::CLOEXEC)?;
        Ok(Self { timer, due: None, lateness: Duration::ZERO })
    }

    /// The running median of the time from when a ring was due until it was noticed.
    pub fn lateness(&self) -> Duration {
        self.lateness
    }

    pub fn handle_ring(&mut self) {
        let Some(due) = self.due.take() else { return };
        self.lateness = if due.elapsed() > self.lateness {
            (self.lateness + LATENESS_STEP).min(LATENESS_MAX)
        } else {
            self.lateness.saturating_sub(LATENESS_STEP)
        };
    }

    /// Rings at `due`, or never. Setting the timer forgets earlier rings, so it need not be read.
    pub fn set(&mut self, due: Option<Instant>) -> io::Result<()> {
        if due == self.due {
            return Ok(());
        }
        self.due = due;
        // Zero turns the timer off.
        let left = |due: Instant| due.saturating_duration_since(Instant::now()).max(Duration::from_nanos(1));
        let it_value = Timespec::try_from(due.map_or(Duration::ZERO, left)).map_err(io::Error::other)?;
        let setting = Itimerspec { it_interval: Timespec::default(), it_value };
        timerfd_settime(&self.timer, TimerfdTimerFlags::empty(), &setting)?;
        Ok(())
    }
}
