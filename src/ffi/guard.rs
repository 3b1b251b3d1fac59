//! What stands between C and everything else: no panic passes, and strings become slices.
#![expect(unsafe_code, reason = "reads strings that C lends")]

use std::ffi::{CStr, c_char};
use std::panic::{AssertUnwindSafe, catch_unwind};

/// Runs the body of an exported function; where it panics, the function answers `otherwise`.
///
/// A panic must not unwind into C, since that aborts the host program. The body may leave a node half updated.
/// Later calls ignore the poisoned mutex, and rely on the node to check its own state.
pub fn guarded<R>(otherwise: R, body: impl FnOnce() -> R) -> R {
    let result = catch_unwind(AssertUnwindSafe(body)).unwrap_or_else(|_| {
        log::error!("internal error: a call of the C API panicked");
        otherwise
    });
    // The program may exit next, and a Go program runs no exit handlers.
    log::logger().flush();
    result
}

/// The bytes of a C string, without its NUL; `None` for a null pointer.
///
/// # Safety
/// `text` is null, or points to a string that ends with a NUL and does not change while the result is in use.
pub unsafe fn bytes<'a>(text: *const c_char) -> Option<&'a [u8]> {
    if text.is_null() {
        return None;
    }
    // SAFETY: not null, and the caller promises the rest.
    Some(unsafe { CStr::from_ptr(text) }.to_bytes())
}

#[cfg(test)]
mod tests {
    use std::panic::resume_unwind;

    use super::*;

    #[test]
    fn a_panic_becomes_a_code() {
        assert_eq!(guarded(1, || 0), 0);
        // `resume_unwind` panics without the message on stderr.
        assert_eq!(guarded(1, || resume_unwind(Box::new("deliberate"))), 1);
    }

    #[test]
    fn null_is_no_string() {
        // SAFETY: null, and a literal with a NUL.
        let (none, some) = unsafe { (bytes(std::ptr::null()), bytes(c"a b".as_ptr())) };
        assert_eq!((none, some), (None, Some(b"a b".as_slice())));
    }
}
