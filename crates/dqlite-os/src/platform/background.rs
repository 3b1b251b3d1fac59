//! Tells the library's allocator which threads run background jobs.

use std::cell::Cell;

thread_local! {
    static IS_BACKGROUND: Cell<bool> = const { Cell::new(false) };
}

/// Lets the library's allocator return to the system the large blocks that this thread frees from now on.
///
/// Not for threads that serve requests: they need such a block again at once, and would wait for its page faults.
pub fn mark_background_thread() {
    IS_BACKGROUND.set(true);
}

/// Whether this thread has called [`mark_background_thread`].
#[must_use]
pub fn is_background_thread() -> bool {
    IS_BACKGROUND.get()
}
