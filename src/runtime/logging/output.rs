//! Writes log lines to stderr without waiting for its reader.
//!
//! A file has no reader, so it gets each line at once, and a crash loses none. Lines for a pipe, a socket or
//! a terminal go through a queue to the thread `dqlite-log`. `O_NONBLOCK` is not an option: it would also
//! apply to the host's own writes, and to those of other processes.

use std::io::stderr;
use std::sync::{Condvar, MutexGuard, PoisonError};
use std::time::Duration;

use dqlite_os::threads::Builder;
use rustix::fs::{FileType, fstat};
use rustix::io::Errno;

use super::queue::{LineQueue, WhenFull};
use crate::base::{ProcessMutex, ProcessOnce};
use crate::platform::with_signals_blocked;

/// How long [`flush`] waits for the reader.
const FLUSH_TIMEOUT: Duration = Duration::from_millis(500);

/// The time between attempts where another process has made stderr non-blocking.
const RETRY_INTERVAL: Duration = Duration::from_millis(20);

static STATE: ProcessOnce<ProcessMutex<State>> = ProcessOnce::empty();
static CHANGED: Condvar = Condvar::new();

#[derive(Default)]
struct State {
    queue: LineQueue,
    /// All lines that were offered to the queue, and how many of them are written or dropped.
    offered: u64,
    finished: u64,
    /// The dropped lines that the log has reported.
    reported: u64,
    /// The process in which the thread runs. A forked child needs its own.
    writer: Option<u32>,
    /// A flush has timed out, and the reader has not caught up since.
    is_stalled: bool,
}

impl State {
    /// Starts the thread if necessary, and returns whether it runs.
    fn start_writer(&mut self) -> bool {
        let process = std::process::id();
        if self.writer.is_some_and(|parent| parent != process) {
            *self = Self::default();
        }
        if self.writer.is_none() {
            // Not `threads::start`: this thread belongs to no node.
            let thread = Builder::named("dqlite-log");
            self.writer = with_signals_blocked(|| thread.spawn(run_writer)).ok().map(|_| process);
        }
        self.writer.is_some()
    }
}

/// Starts the thread before the process can reach its limit of threads.
pub(super) fn prepare() {
    if has_reader() {
        lock_state().start_writer();
    }
}

/// Writes or queues a line, which ends with a line feed.
pub fn write(line: String, when_full: WhenFull) {
    if !has_reader() {
        return write_now(&line);
    }
    let mut state = lock_state();
    state.start_writer();
    state.queue.push(line, when_full);
    state.offered += 1;
    CHANGED.notify_all();
}

/// Waits briefly for the lines so far, since the process may exit next. A reader that has stopped delays only one call.
pub fn flush() {
    if !lock_state().is_stalled {
        flush_within(FLUSH_TIMEOUT);
    }
}

/// Waits until the lines so far are written, at most for `timeout`.
pub fn flush_within(timeout: Duration) {
    let mut state = lock_state();
    if state.finished == state.offered {
        return;
    }
    if !state.start_writer() {
        // Write on this thread, or a start that fails for lack of threads could not report that.
        return write_queued(state);
    }
    let target = state.offered;
    let waited = CHANGED.wait_timeout_while(state, timeout, |state| state.finished < target);
    let (mut state, result) = waited.unwrap_or_else(PoisonError::into_inner);
    state.is_stalled |= result.timed_out();
}

/// All lines that this process has dropped.
pub fn dropped_lines() -> u64 {
    lock_state().queue.dropped()
}

fn lock_state() -> MutexGuard<'static, State> {
    STATE.get_or_init(|| ProcessMutex::new(State::default())).lock()
}

fn has_reader() -> bool {
    fstat(stderr()).is_ok_and(|found| FileType::from_raw_mode(found.st_mode) != FileType::RegularFile)
}

fn run_writer() {
    loop {
        let waited = CHANGED.wait_while(lock_state(), |state| state.finished == state.offered);
        write_queued(waited.unwrap_or_else(PoisonError::into_inner));
    }
}

fn write_queued(mut state: MutexGuard<'_, State>) {
    let lines = state.queue.take();
    let offered = state.offered;
    let dropped = state.queue.dropped() - state.reported;
    state.reported += dropped;
    drop(state);
    // One write for each, so that other writers to the pipe cannot split a line.
    for line in lines.into_iter().chain((dropped > 0).then(|| super::loss_line(dropped))) {
        write_now(&line);
    }
    let mut state = lock_state();
    state.finished = state.finished.max(offered);
    state.is_stalled &= state.finished < state.offered;
    CHANGED.notify_all();
}

fn write_now(line: &str) {
    let mut rest = line.as_bytes();
    while !rest.is_empty() {
        match rustix::io::write(stderr(), rest) {
            Err(Errno::INTR) => {}
            Err(Errno::AGAIN) => std::thread::park_timeout(RETRY_INTERVAL),
            // If stderr is closed or its disk is full, the line is lost.
            Ok(0) | Err(_) => return,
            Ok(count) => rest = rest.get(count..).unwrap_or_default(),
        }
    }
}
