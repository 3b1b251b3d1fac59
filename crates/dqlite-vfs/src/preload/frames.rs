//! The return addresses on this thread's stack.
#![expect(unsafe_code, reason = "calls the unwinder")]

use std::ffi::c_void;

type Frames = [*mut c_void; 16];

/// The innermost ones first. The unused elements are null.
#[cfg(not(target_env = "musl"))]
pub(super) fn innermost() -> Frames {
    let mut frames = [std::ptr::null_mut(); 16];
    // SAFETY: the array has 16 elements.
    unsafe { libc::backtrace(frames.as_mut_ptr(), 16) };
    frames
}

/// musl has no `backtrace`, so this asks the unwinder that panics use.
#[cfg(target_env = "musl")]
pub(super) fn innermost() -> Frames {
    use std::ffi::c_int;
    use std::slice::IterMut;

    #[cfg(target_arch = "arm")]
    compile_error!("dqlite-run does not support musl on 32-bit Arm: use `make install-libraries`");

    const CONTINUE: c_int = 0;
    const END_OF_STACK: c_int = 5;
    type Visit = unsafe extern "C" fn(*mut c_void, *mut c_void) -> c_int;
    unsafe extern "C" {
        fn _Unwind_Backtrace(visit: Visit, argument: *mut c_void) -> c_int;
        fn _Unwind_GetIP(context: *mut c_void) -> *mut c_void;
    }

    unsafe extern "C" fn record(context: *mut c_void, unused: *mut c_void) -> c_int {
        // SAFETY: the unwinder passes a live context, and the argument below.
        unsafe {
            let Some(frame) = (*unused.cast::<IterMut<*mut c_void>>()).next() else { return END_OF_STACK };
            *frame = _Unwind_GetIP(context);
        }
        CONTINUE
    }

    let mut frames = [std::ptr::null_mut(); 16];
    let mut unused = frames.iter_mut();
    // SAFETY: the iterator outlives the call, and only `record` uses it.
    unsafe { _Unwind_Backtrace(record, (&raw mut unused).cast()) };
    frames
}
