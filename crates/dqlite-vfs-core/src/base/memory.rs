//! Rust aborts the process when an allocation fails, and the allocator belongs to the program. So before any
//! allocation that grows with a database, we check that memory will remain for the small allocations around
//! it, including those of an embedded node.

use std::sync::atomic::{AtomicUsize, Ordering};

use super::error::{VfsError, code};

const HEADROOM_BYTES: usize = 8 << 20;

/// How many bytes may be allocated between two real checks.
const STEP_BYTES: usize = 1 << 20;

static UNCHECKED: AtomicUsize = AtomicUsize::new(0);

/// Fails unless `bytes` can be allocated next.
pub fn check(bytes: usize) -> Result<(), VfsError> {
    if UNCHECKED.fetch_add(bytes, Ordering::Relaxed).saturating_add(bytes) < STEP_BYTES {
        return Ok(());
    }
    check_now(bytes)
}

/// Like [`check`], but always probes the allocator.
pub fn check_now(bytes: usize) -> Result<(), VfsError> {
    // After a failure small requests pass again: the program is freeing memory.
    UNCHECKED.store(0, Ordering::Relaxed);
    let mut probe = Vec::<u8>::new();
    let reserved = probe.try_reserve_exact(bytes.saturating_add(HEADROOM_BYTES));
    // Otherwise the compiler would remove the unused allocation.
    std::hint::black_box(&probe);
    reserved.map_err(|_| exhausted())
}

/// The error for a failed allocation.
pub fn exhausted() -> VfsError {
    VfsError::new(code::IOERR_NOMEM, "out of memory")
}
