//! Pace: a task works in short slices, and pauses after each during which the log was written. It measures time and not
//! bytes, so it spares a slow disk as it spares a busy processor.

use std::cell::Cell;
use std::convert::Infallible;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use crossbeam_channel::{Receiver, RecvTimeoutError, Sender, bounded, select};

use crate::base::Time;
use crate::base::counters::Sizes;
use crate::runtime::os::clock::Clock;

const SLICE: Duration = Duration::from_millis(1);

/// A pause is so many times as long as the slice before it. A commit needs a majority of nodes, which all verify at once,
/// and they may share a machine.
const PAUSE_FACTOR: u32 = 39;

/// A slice that would earn more has mostly waited for others.
const PAUSE_MAX: Duration = Duration::from_millis(250);

#[derive(Default)]
struct Bytes {
    done: AtomicU64,
    total: AtomicU64,
}

/// The event loop's end. Dropping it cancels the task.
pub struct TaskProgress {
    bytes: Arc<Bytes>,
    _wanted: Sender<Infallible>,
}

impl TaskProgress {
    /// The bytes that were read, and about how many there are.
    #[must_use]
    pub fn bytes(&self) -> (u64, u64) {
        (self.bytes.done.load(Ordering::Relaxed), self.bytes.total.load(Ordering::Relaxed))
    }
}

/// The task's end. Its methods fail once the task is cancelled.
pub struct Pace {
    bytes: Arc<Bytes>,
    wanted: Receiver<Infallible>,
    clock: Clock,
    appends: Arc<Sizes>,
    /// When the slice began, and the entries that were written when the one before it ended.
    slice: Cell<(Time, u64)>,
}

impl Pace {
    /// `appends` counts the entries that the node writes.
    #[must_use]
    pub fn new(appends: Arc<Sizes>) -> (Self, TaskProgress) {
        let ((sender, wanted), bytes, clock) = (bounded(0), Arc::<Bytes>::default(), Clock::start());
        let progress = TaskProgress { bytes: Arc::clone(&bytes), _wanted: sender };
        (Self { bytes, wanted, clock, slice: Cell::new((clock.now(), appends.total())), appends }, progress)
    }

    pub(super) fn set_total(&self, bytes: u64) {
        self.bytes.total.store(bytes, Ordering::Relaxed);
    }

    /// Counts bytes that were read, and pauses if the slice is over.
    pub(super) fn advance(&self, bytes: u64) -> io::Result<()> {
        self.bytes.done.fetch_add(bytes, Ordering::Relaxed);
        let (began, written_before) = self.slice.get();
        let worked = self.clock.now().since(began);
        if worked < SLICE {
            return Ok(());
        }
        let written = self.appends.total();
        let factor = if written == written_before { 0 } else { PAUSE_FACTOR };
        self.pause(worked.saturating_mul(factor).min(PAUSE_MAX))?;
        self.slice.set((self.clock.now(), written));
        Ok(())
    }

    pub(super) fn pause(&self, duration: Duration) -> io::Result<()> {
        match self.wanted.recv_timeout(duration) {
            Err(RecvTimeoutError::Timeout) => Ok(()),
            Err(RecvTimeoutError::Disconnected) => Err(cancelled()),
        }
    }

    /// Waits for an answer of the event loop.
    pub(super) fn receive<T>(&self, answer: &Receiver<T>) -> io::Result<T> {
        select! {
            recv(answer) -> answer => answer.map_err(|_| cancelled()),
            recv(self.wanted) -> _ => Err(cancelled()),
        }
    }
}

fn cancelled() -> io::Error {
    io::Error::other("cancelled")
}
