//! The program's process: threads that leave its signals alone, its forks and its exit.
#![expect(unsafe_code, reason = "the standard library has no fork handlers")]

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::Thread;

use dqlite_os::threads::Builder;

const STACK_BYTES: usize = 256 << 10;

/// Starts a thread that gets no signals: programs expect them on their own threads. `None` if the system refuses.
pub fn spawn(body: impl FnOnce() + Send + 'static) -> Option<Thread> {
    let builder = Builder::named("dqlite").stack_size(STACK_BYTES);
    let spawned = dqlite_os::platform::with_signals_blocked(|| builder.spawn(body));
    spawned.ok().map(|handle| handle.thread().clone())
}

/// Has a function called before each fork and at the exit, on the thread that does it. Returns whether it will be.
pub fn before_fork_and_exit(function: extern "C" fn()) -> bool {
    // SAFETY: this library is never unloaded.
    unsafe { libc::pthread_atfork(Some(function), None, None) == 0 && libc::atexit(function) == 0 }
}

/// A number that differs in each child that is forked from now on. Unlike the process ID, it takes no system call.
pub fn fork_generation() -> Option<u64> {
    static GENERATION: AtomicU64 = AtomicU64::new(0);
    static HAS_HANDLER: AtomicBool = AtomicBool::new(false);
    extern "C" fn in_child() {
        GENERATION.fetch_add(1, Ordering::Relaxed);
    }
    if !HAS_HANDLER.load(Ordering::Acquire) {
        // SAFETY: this library is never unloaded. A second handler from another thread does no harm.
        if unsafe { libc::pthread_atfork(None, None, Some(in_child)) } != 0 {
            return None;
        }
        HAS_HANDLER.store(true, Ordering::Release);
    }
    Some(GENERATION.load(Ordering::Relaxed))
}
