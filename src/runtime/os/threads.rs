//! Threads of this library: named, and with the caller's signal mask. The C boundary blocks all signals
//! around a start, so that the host's signals go to the host's threads.

use std::io;
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::thread::JoinHandle;
use std::time::Duration;

use dqlite_os::threads::Builder;

use super::jobs::JobQueue;
use super::{memory, panics};
use crate::base::ProcessOnce;
use crate::base::limits::SQL_STACK_BYTES;
use crate::base::lock;
use crate::sqlite;

/// How long a stop waits for running connect functions.
pub const DIAL_TIMEOUT: Duration = Duration::from_secs(1);

/// Starts a thread for a background job, which returns the large blocks that it frees. Names longer than 15 bytes are
/// cut by the system.
///
/// # Errors
/// The system cannot start another thread.
pub fn start(name: &str, body: impl FnOnce() + Send + 'static) -> io::Result<JoinHandle<()>> {
    spawn(Builder::named(name), || {
        crate::platform::mark_background_thread();
        body();
    })
}

/// Starts a thread that requests wait for. It keeps freed blocks for the next request.
///
/// # Errors
/// The system cannot start another thread.
pub fn start_for_requests(name: &str, body: impl FnOnce() + Send + 'static) -> io::Result<JoinHandle<()>> {
    spawn(Builder::named(name), body)
}

/// Like [`start_for_requests`], with the stack that SQLite needs, whatever the program's threads have.
///
/// # Errors
/// The system cannot start another thread.
pub fn start_for_sql(name: &str, body: impl FnOnce() + Send + 'static) -> io::Result<JoinHandle<()>> {
    spawn(Builder::named(name).stack_size(SQL_STACK_BYTES), || {
        sqlite::set_stack(SQL_STACK_BYTES);
        body();
    })
}

fn spawn(builder: Builder, body: impl FnOnce() + Send + 'static) -> io::Result<JoinHandle<()>> {
    if !sqlite::memory::has_room_for_thread(builder.stack_bytes()) {
        return Err(io::ErrorKind::OutOfMemory.into());
    }
    let body = panics::reported(body);
    builder.spawn(|| {
        body();
        sqlite::memory::reclaim_own_arena();
    })
}

/// Runs `body` and waits for it, on a thread of its own where the caller's stack may be small.
///
/// # Errors
/// The system cannot start another thread.
pub fn with_full_stack<R: Send>(name: &str, body: impl FnOnce() -> R + Send) -> io::Result<R> {
    if !crate::platform::HAS_SMALL_STACKS {
        return Ok(body());
    }
    std::thread::scope(|scope| {
        let thread = Builder::named(name).spawn_scoped(scope, body)?;
        Ok(thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic)))
    })
}

/// Drops a large value on another thread, or on this one if no thread can be started. If much memory was
/// freed, that thread also returns it to the system.
pub fn drop_aside(garbage: impl Send + 'static) {
    // One thread may be pausing between two returns of memory.
    static DROPS: JobQueue = JobQueue::new("dqlite-drop", 2);
    let body = move || {
        drop(garbage);
        memory::after_a_drop();
    };
    if let Err(error) = DROPS.run(body) {
        log::debug!("no thread to free memory: {error}");
    }
}

/// For a thread that may have freed many pages itself, and must not pause: another one returns them to the
/// system.
pub fn reclaim_aside() {
    if memory::is_worth_reclaiming() {
        drop_aside(());
    }
}

/// A large value that another thread drops, unless it is taken out.
#[derive(Debug, Default)]
pub struct DroppedAside<T: Send + 'static>(Option<T>);

impl<T: Send + 'static> DroppedAside<T> {
    /// Wraps the value.
    pub fn new(value: T) -> Self {
        Self(Some(value))
    }

    /// Takes the value out.
    pub fn take(mut self) -> Option<T> {
        self.0.take()
    }
}

impl<T: Send + 'static> Drop for DroppedAside<T> {
    fn drop(&mut self) {
        if let Some(value) = self.0.take() {
            drop_aside(value);
        }
    }
}

/// Running calls of the program's connect function, each on its own thread. Any of them may hang; a stop of
/// the node waits for them with a timeout.
#[derive(Clone, Default)]
pub struct Calls(Arc<Counted>);

#[derive(Default)]
struct Counted {
    state: Mutex<State>,
    ended: Condvar,
}

#[derive(Default)]
struct State {
    stopped: bool,
    running: usize,
}

impl Counted {
    fn lock(&self) -> MutexGuard<'_, State> {
        lock(&self.state)
    }
}

/// One running call; it ends when this is dropped.
pub struct Call(Arc<Counted>);

impl Call {
    /// Whether the node has stopped since this call began: then the call must not use values of the program
    /// any more.
    pub fn is_stopped(&self) -> bool {
        self.0.lock().stopped
    }
}

impl Drop for Call {
    fn drop(&mut self) {
        self.0.lock().running -= 1;
        self.0.ended.notify_all();
    }
}

impl Calls {
    /// Counts one more call.
    ///
    /// # Errors
    /// The node has stopped, or `most` calls are running.
    pub fn begin(&self, most: usize) -> io::Result<Call> {
        let mut state = self.0.lock();
        if state.stopped {
            return Err(io::Error::other("the node stops"));
        }
        if state.running >= most {
            return Err(io::Error::other(format!("{} attempts are under way", state.running)));
        }
        state.running += 1;
        Ok(Call(Arc::clone(&self.0)))
    }

    /// Number of running calls.
    #[cfg(test)]
    pub fn running(&self) -> usize {
        self.0.lock().running
    }

    /// Prevents further calls.
    pub fn close(&self) {
        self.0.lock().stopped = true;
    }

    /// Prevents further calls and waits for running ones: what they use may be freed with the node. After
    /// `patience` the node stops without them.
    pub fn stop(&self, patience: Duration) {
        self.close();
        let waited = self.0.ended.wait_timeout_while(self.0.lock(), patience, |state| state.running > 0);
        let (state, _) = waited.unwrap_or_else(PoisonError::into_inner);
        if state.running > 0 {
            log::warn!("{} connect functions did not return; the node stops without them", state.running);
        }
    }
}

/// The number of processors available to the process, cached at the first call.
pub fn processors() -> usize {
    static COUNT: ProcessOnce<usize> = ProcessOnce::empty();
    *COUNT.get_or_init(crate::platform::processors)
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc::{Sender, channel};
    use std::thread::{ThreadId, current};

    use super::DroppedAside;

    struct Large(Sender<ThreadId>);

    impl Drop for Large {
        fn drop(&mut self) {
            self.0.send(current().id()).unwrap();
        }
    }

    #[test]
    fn a_value_that_is_not_taken_out_is_dropped_on_another_thread() {
        let (report, dropped) = channel();
        drop(DroppedAside::new(Large(report.clone())));
        assert_ne!(dropped.recv().unwrap(), current().id());
        drop(DroppedAside::new(Large(report)).take());
        assert_eq!(dropped.recv().unwrap(), current().id());
    }
}
