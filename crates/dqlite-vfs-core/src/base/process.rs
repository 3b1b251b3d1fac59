//! The program's process: threads that leave its signals alone, its forks and its exit.
#![expect(unsafe_code, reason = "the standard library has neither signal masks nor fork handlers")]

use std::mem::MaybeUninit;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::{Builder, Thread};

const STACK_BYTES: usize = 256 << 10;

/// Starts a thread that gets no signals: programs expect them on their own threads. `None` if the system refuses.
pub fn spawn(body: impl FnOnce() + Send + 'static) -> Option<Thread> {
    let mut all = MaybeUninit::uninit();
    let mut before = MaybeUninit::uninit();
    // SAFETY: each call fills the set that the next one reads. The new thread inherits the mask.
    unsafe {
        libc::sigfillset(all.as_mut_ptr());
        if libc::pthread_sigmask(libc::SIG_SETMASK, all.as_ptr(), before.as_mut_ptr()) != 0 {
            return None;
        }
    }
    let spawned = Builder::new().name("dqlite".to_owned()).stack_size(STACK_BYTES).spawn(body);
    // SAFETY: the call above has filled the set.
    unsafe { libc::pthread_sigmask(libc::SIG_SETMASK, before.as_ptr(), std::ptr::null_mut()) };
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
