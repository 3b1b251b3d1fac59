//! Rust ends the process when an allocation fails, and the allocator is the program's. So whatever grows with a database
//! checks first that some memory remains for the small allocations around it, including those of an embedded node.

use std::sync::atomic::{AtomicUsize, Ordering};

use super::error::{VfsError, code};

const HEADROOM_BYTES: usize = 8 << 20;

/// How much the process may take between two checks.
const STEP_BYTES: usize = 1 << 20;

static UNCHECKED: AtomicUsize = AtomicUsize::new(0);

/// Fails unless so many bytes can be allocated next.
pub fn check(bytes: usize) -> Result<(), VfsError> {
    if UNCHECKED.fetch_add(bytes, Ordering::Relaxed).saturating_add(bytes) < STEP_BYTES {
        return Ok(());
    }
    check_now(bytes)
}

/// As [`check`], however little was taken since the last time.
pub fn check_now(bytes: usize) -> Result<(), VfsError> {
    // After a failure small requests pass again: the program is freeing memory.
    UNCHECKED.store(0, Ordering::Relaxed);
    let mut probe = Vec::<u8>::new();
    let reserved = probe.try_reserve_exact(bytes.saturating_add(HEADROOM_BYTES));
    // Else the compiler removes an unused allocation.
    std::hint::black_box(&probe);
    reserved.map_err(|_| VfsError::new(code::IOERR_NOMEM, "out of memory"))
}
