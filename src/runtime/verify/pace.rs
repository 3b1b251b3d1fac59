//! Pace: a task works in short slices, and pauses after each while the log is being written. It measures time
//! and not bytes, so it limits the load on a slow disk as well as on a busy processor.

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

/// A pause is this many times as long as the slice before it. The factor is high because a commit needs a
/// majority of nodes, which all verify at once, and they may share a machine.
const PAUSE_FACTOR: u32 = 39;

/// A slice whose pause would exceed this has mostly waited for a processor or a slow disk, so
/// [`LONG_PAUSE_FACTOR`] applies instead.
const LONG_PAUSE: Duration = Duration::from_millis(250);
const LONG_PAUSE_FACTOR: u32 = 9;

/// Upper limit for a pause, in case the whole process was stopped during a slice.
const PAUSE_MAX: Duration = Duration::from_secs(5);

/// After a write, another one is expected for this long. A slow commit must not look like an idle node.
const WRITES_EXPECTED: Duration = Duration::from_millis(500);

#[derive(Default)]
struct Bytes {
    done: AtomicU64,
    total: AtomicU64,
}

/// The event loop's handle of a task. Dropping it cancels the task.
pub struct TaskProgress {
    bytes: Arc<Bytes>,
    _wanted: Sender<Infallible>,
}

impl TaskProgress {
    /// The number of bytes read so far, and the estimated total.
    pub fn bytes(&self) -> (u64, u64) {
        (self.bytes.done.load(Ordering::Relaxed), self.bytes.total.load(Ordering::Relaxed))
    }
}

/// Throttles a task and records its progress. Its methods fail once the task is cancelled.
pub struct Pace {
    bytes: Arc<Bytes>,
    wanted: Receiver<Infallible>,
    clock: Clock,
    appends: Arc<Sizes>,
    slice_began: Cell<Time>,
    /// The number of entries written as of the last check, and until when more are expected.
    writes: Cell<(u64, Time)>,
}

impl Pace {
    /// `appends` counts the entries that the node writes.
    pub fn new(appends: Arc<Sizes>) -> (Self, TaskProgress) {
        let (sender, wanted) = bounded(0);
        let bytes = Arc::<Bytes>::default();
        let clock = Clock::start();
        let progress = TaskProgress { bytes: Arc::clone(&bytes), _wanted: sender };
        let slice_began = Cell::new(clock.now());
        let writes = Cell::new((appends.total(), clock.now()));
        (Self { bytes, wanted, clock, appends, slice_began, writes }, progress)
    }

    pub(super) fn set_total(&self, bytes: u64) {
        self.bytes.total.store(bytes, Ordering::Relaxed);
    }

    /// Counts bytes that were read, and pauses if the slice is over.
    pub(super) fn advance(&self, bytes: u64) -> io::Result<()> {
        self.bytes.done.fetch_add(bytes, Ordering::Relaxed);
        let now = self.clock.now();
        let worked = now.since(self.slice_began.get());
        if worked < SLICE {
            return Ok(());
        }
        let written = self.appends.total();
        if written != self.writes.get().0 {
            self.writes.set((written, now.after(WRITES_EXPECTED)));
        }
        let earned = (worked * PAUSE_FACTOR).min(LONG_PAUSE).max(worked * LONG_PAUSE_FACTOR).min(PAUSE_MAX);
        self.pause(if now < self.writes.get().1 { earned } else { Duration::ZERO })?;
        self.slice_began.set(self.clock.now());
        Ok(())
    }

    pub(super) fn pause(&self, duration: Duration) -> io::Result<()> {
        match self.wanted.recv_timeout(duration) {
            Err(RecvTimeoutError::Timeout) => Ok(()),
            Err(RecvTimeoutError::Disconnected) => Err(cancelled()),
        }
    }

    pub(super) fn receive_within<T>(&self, answer: &Receiver<T>, timeout: Duration) -> Option<T> {
        select! {
            recv(answer) -> answer => answer.ok(),
            recv(self.wanted) -> _ => None,
            default(timeout) => None,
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
