//! The signal mask of new threads.
#![expect(unsafe_code, reason = "blocks signals around the start of threads")]

use std::mem::MaybeUninit;
use std::ptr;

/// Runs `body` with all signals blocked, so that the threads it starts inherit that: the host's signals are for
/// the host's threads, and a Go program crashes when a handler runs on a thread without the stack it set up.
pub fn with_signals_blocked<R>(body: impl FnOnce() -> R) -> R {
    /// Restores the caller's mask, even if `body` panics.
    struct Restore(Option<libc::sigset_t>);
    impl Drop for Restore {
        fn drop(&mut self) {
            if let Some(mask) = &self.0 {
                // SAFETY: a mask that the system filled in; the old one is not asked for.
                unsafe { libc::pthread_sigmask(libc::SIG_SETMASK, mask, ptr::null_mut()) };
            }
        }
    }
    let mut all = MaybeUninit::uninit();
    let mut old = MaybeUninit::uninit();
    // SAFETY: sigfillset initialises `all`, which pthread_sigmask then reads; on success (0) that has filled in `old`.
    let restore = unsafe {
        libc::sigfillset(all.as_mut_ptr());
        let blocked = libc::pthread_sigmask(libc::SIG_SETMASK, all.as_ptr(), old.as_mut_ptr()) == 0;
        Restore(blocked.then(|| old.assume_init()))
    };
    let result = body();
    drop(restore);
    result
}

#[cfg(test)]
mod tests {
    use super::*;

    fn blocks_sigterm() -> bool {
        let mut mask = MaybeUninit::uninit();
        // SAFETY: without a new mask the call only fills in the old one, which sigismember reads.
        unsafe {
            assert_eq!(libc::pthread_sigmask(libc::SIG_SETMASK, ptr::null(), mask.as_mut_ptr()), 0);
            libc::sigismember(mask.as_ptr(), libc::SIGTERM) == 1
        }
    }

    #[test]
    #[expect(clippy::disallowed_methods, reason = "a thread of the test")]
    fn threads_started_inside_block_all_signals_and_the_caller_has_its_mask_back() {
        assert!(!blocks_sigterm());
        let inside = with_signals_blocked(|| std::thread::scope(|scope| scope.spawn(blocks_sigterm).join()));
        assert!(inside.unwrap());
        assert!(!blocks_sigterm());
    }
}
