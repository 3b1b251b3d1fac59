//! Out-of-memory handling, which must not end the program.
//!
//! Buffers that grow with client input or with a database are allocated fallibly through this module. The many small
//! allocations around them cannot fail gracefully, so the allocator keeps a reserve for them (`sqlite/memory.rs`).
//! Memory counts as *short* from when the reserve is spent until there is evidence of free memory. During that time, every request that
//! can be refused is refused.

use std::sync::atomic::{AtomicUsize, Ordering};

pub use dqlite_formats::protocol::memory::{LARGE_BYTES, concat, reserve};

use super::page_pool;

/// The address of the reserve, or one of the following states.
static RESERVE: AtomicUsize = AtomicUsize::new(NONE_YET);

const SPENT: usize = 0;
/// It is spent, but nothing has failed lately. Requests are served while free pages last.
const ON_FREE_PAGES: usize = 1;
/// The process has no node, or no room for a reserve.
const NONE_YET: usize = 2;

/// Whether requests that need memory must be refused.
pub fn is_short() -> bool {
    match RESERVE.load(Ordering::Relaxed) {
        SPENT => true,
        ON_FREE_PAGES => !page_pool::has_plenty(),
        _ => false,
    }
}

/// Whether the reserve was released because an allocation failed.
pub fn is_spent() -> bool {
    RESERVE.load(Ordering::Relaxed) < NONE_YET
}

/// Lets requests use the pages that failed transactions have freed, until an allocation fails again.
pub fn use_free_pages() {
    let _unless_restored =
        RESERVE.compare_exchange(SPENT, ON_FREE_PAGES, Ordering::AcqRel, Ordering::Acquire);
}

/// Whether there is a reserve.
pub fn has_reserve() -> bool {
    RESERVE.load(Ordering::Relaxed) > NONE_YET
}

/// Stores the address of a new reserve. Returns `false` if another thread has already created one.
pub fn keep_reserve(address: usize) -> bool {
    let kept = |found| (found <= NONE_YET).then_some(address);
    RESERVE.try_update(Ordering::AcqRel, Ordering::Acquire, kept).is_ok()
}

/// Spends the reserve; returns its address, so that the caller can release it.
pub fn spend_reserve() -> Option<usize> {
    Some(RESERVE.swap(SPENT, Ordering::AcqRel)).filter(|address| *address > NONE_YET)
}

/// Ends the reserve and any shortage; returns its address, so that the caller can release it.
pub fn end_reserve() -> Option<usize> {
    Some(RESERVE.swap(NONE_YET, Ordering::AcqRel)).filter(|address| *address > NONE_YET)
}

/// Tests whether `bytes` can be allocated. Use it before many small allocations that cannot be checked one by one.
pub fn has_room(bytes: usize) -> bool {
    let mut probe = Vec::<u8>::new();
    let found = !is_short() && (bytes < LARGE_BYTES || probe.try_reserve_exact(bytes).is_ok());
    // Keep the compiler from optimising away the unused allocation.
    std::hint::black_box(&probe);
    found
}

#[cfg(test)]
mod tests {
    use super::{LARGE_BYTES, concat, has_room, reserve};

    /// More than any machine has in one piece.
    const TOO_MUCH: usize = if usize::BITS == 32 { usize::MAX / 4 * 3 } else { usize::MAX / 4 };

    #[test]
    fn what_is_too_large_is_refused_and_leaves_all_as_it_was() {
        let mut buffer = vec![1, 2, 3];
        assert!(!reserve(&mut buffer, TOO_MUCH));
        assert_eq!(buffer, [1, 2, 3]);
        assert!(!has_room(TOO_MUCH) && has_room(LARGE_BYTES));
        assert_eq!(concat(&[b"ab", b"", b"c"]).unwrap(), b"abc");
    }

    #[test]
    fn a_large_buffer_grows_by_what_is_asked_for() {
        let mut buffer = vec![0; 2 * LARGE_BYTES];
        assert!(reserve(&mut buffer, 100));
        assert!(buffer.capacity() < 3 * LARGE_BYTES, "{}", buffer.capacity());
    }
}
