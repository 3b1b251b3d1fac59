//! The owner of the threads that the library and the server start in a process. It counts them, and says how many more the
//! process's limits leave room for.
//!
//! Every thread starts through [`Builder`]. Threads whose number is fixed, or follows the cluster's members, always start.
//! Whoever starts threads for clients first asks for an [`allowance`], and queues or refuses the work beyond it.
#![expect(clippy::disallowed_methods, reason = "this is the owner through which threads start")]

mod budget;

use std::io;
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering::Relaxed};
use std::thread::{self, JoinHandle, Scope, ScopedJoinHandle};

pub use self::budget::{Allowance, Demand, Resource};
use self::budget::{Budget, Usage};
use crate::platform;

/// The standard library's default, which `RUST_MIN_STACK` can change.
pub const DEFAULT_STACK_BYTES: usize = 2 << 20;

/// The process in which the threads below were counted. A forked child has none of them.
static PROCESS: AtomicU32 = AtomicU32::new(0);
static THREADS: AtomicU64 = AtomicU64::new(0);
static STACK_BYTES: AtomicU64 = AtomicU64::new(0);

/// How many threads a group may have in all, by the process's limits at this moment. This reads a few files in `/proc` and `/sys`.
pub fn allowance(demand: Demand) -> Allowance {
    forget_parent();
    let own = Usage { threads: THREADS.load(Relaxed), stack_bytes: STACK_BYTES.load(Relaxed) };
    Budget { limits: platform::process_limits(), own }.allowance(demand)
}

fn forget_parent() {
    let process = std::process::id();
    if PROCESS.swap(process, Relaxed) != process {
        THREADS.store(0, Relaxed);
        STACK_BYTES.store(0, Relaxed);
    }
}

/// Counts the calling thread until it ends. This is for threads that another library has started.
pub fn count_current() {
    thread_local! {
        static COUNTED: Counted = Counted::new(DEFAULT_STACK_BYTES);
    }
    COUNTED.with(|_| {});
}

/// Counts one thread until it is dropped.
struct Counted {
    stack_bytes: u64,
}

impl Counted {
    fn new(stack_bytes: usize) -> Self {
        forget_parent();
        THREADS.fetch_add(1, Relaxed);
        STACK_BYTES.fetch_add(stack_bytes as u64, Relaxed);
        Self { stack_bytes: stack_bytes as u64 }
    }
}

impl Drop for Counted {
    fn drop(&mut self) {
        for (count, part) in [(&THREADS, 1), (&STACK_BYTES, self.stack_bytes)] {
            // A thread that was counted while another one reset the counts is missing from them.
            let _always_ok = count.try_update(Relaxed, Relaxed, |count| Some(count.saturating_sub(part)));
        }
    }
}

/// Like the standard library's builder, for a thread that is counted while it runs.
#[derive(Debug)]
#[must_use]
pub struct Builder {
    inner: thread::Builder,
    stack_bytes: usize,
}

impl Default for Builder {
    /// For a thread that keeps the name of its parent.
    fn default() -> Self {
        Self { inner: thread::Builder::new(), stack_bytes: DEFAULT_STACK_BYTES }
    }
}

impl Builder {
    /// The system cuts names that are longer than 15 bytes.
    pub fn named(name: &str) -> Self {
        Self { inner: thread::Builder::new().name(name.to_owned()), ..Self::default() }
    }

    pub fn stack_size(self, bytes: usize) -> Self {
        Self { inner: self.inner.stack_size(bytes), stack_bytes: bytes }
    }

    pub fn stack_bytes(&self) -> usize {
        self.stack_bytes
    }

    /// # Errors
    /// The system cannot start another thread.
    pub fn spawn<T: Send + 'static>(
        self,
        body: impl FnOnce() -> T + Send + 'static,
    ) -> io::Result<JoinHandle<T>> {
        self.inner.spawn(counted(self.stack_bytes, body))
    }

    /// # Errors
    /// The system cannot start another thread.
    pub fn spawn_scoped<'scope, T: Send + 'scope>(
        self,
        scope: &'scope Scope<'scope, '_>,
        body: impl FnOnce() -> T + Send + 'scope,
    ) -> io::Result<ScopedJoinHandle<'scope, T>> {
        self.inner.spawn_scoped(scope, counted(self.stack_bytes, body))
    }
}

fn counted<T>(stack_bytes: usize, body: impl FnOnce() -> T) -> impl FnOnce() -> T {
    let counted = Counted::new(stack_bytes);
    move || {
        let _counted = counted;
        body()
    }
}
