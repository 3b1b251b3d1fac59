//! Sends requests to several servers concurrently, so that their timeouts do not add up.

use std::panic::resume_unwind;
use std::sync::{Mutex, PoisonError};
use std::thread;
use std::time::Duration;

use dqlite_os::threads::Builder;

/// The most threads that one call uses. Further items wait for a free thread.
const THREADS_MAX: usize = 64;

/// The pause between two polls. `park_timeout` would return at once after [`together`]: scoped threads unpark their parent.
#[expect(clippy::disallowed_methods, reason = "other processes cannot wake this thread")]
pub fn pause(time: Duration) {
    thread::sleep(time);
}

/// Runs `ask` on all items concurrently, and returns the results in the items' order. If no thread can be started, the
/// calling thread does all the work.
pub fn together<T: Send, R: Send>(items: impl IntoIterator<Item = T>, ask: impl Fn(T) -> R + Sync) -> Vec<R> {
    let items = Vec::from_iter(items);
    let threads = items.len().min(THREADS_MAX);
    let queue = Mutex::new(items.into_iter().enumerate());
    let next = || queue.lock().unwrap_or_else(PoisonError::into_inner).next();
    let work = || std::iter::from_fn(next).map(|(at, item)| (at, ask(item))).collect::<Vec<_>>();
    let mut results = thread::scope(|scope| {
        let others: Vec<_> =
            (1..threads).map_while(|_| Builder::default().spawn_scoped(scope, work).ok()).collect();
        let mut results = work();
        results
            .extend(others.into_iter().flat_map(|it| it.join().unwrap_or_else(|panic| resume_unwind(panic))));
        results
    });
    results.sort_by_key(|(at, _)| *at);
    results.into_iter().map(|(_, result)| result).collect()
}
