//! Returns the memory of freed pages and closed connections to the system.
//!
//! Many threads allocate pages, each from its own arena of the allocator. The allocator keeps an arena up to
//! the last block in use. So a few pages at its end hold the memory of a database that was emptied long ago.
//! Only an explicit call frees it.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Condvar, PoisonError};
use std::time::Duration;

use crate::base::limits::{RECLAIM_BYTES, RECLAIM_CLOSES_PER_SECOND, RECLAIM_CONNECTIONS, RECLAIM_PAUSE};
use crate::base::{ProcessMutex, page_pool};
use crate::sqlite::memory;

/// The process with a thread that is returning memory; 0: none. A process that was forked meanwhile has no
/// such thread.
static RECLAIMING_PROCESS: ProcessMutex<u32> = ProcessMutex::new(0);

/// Never notified; only its timeout is used.
static PAUSE: Condvar = Condvar::new();

/// SQLite connections that were closed since their memory was last returned.
static CLOSED: AtomicUsize = AtomicUsize::new(0);

/// Counts a closed SQLite connection. At [`RECLAIM_CONNECTIONS`] it calls `start`, which runs a function on a new thread
/// and returns whether it could.
pub fn count_closed_connection(start: impl FnOnce(fn()) -> bool) {
    if CLOSED.fetch_add(1, Ordering::Relaxed) + 1 == RECLAIM_CONNECTIONS && !start(after_many_closes) {
        CLOSED.store(0, Ordering::Relaxed);
    }
}

/// Waits until connections close at a low rate, then returns memory. While many clients come and go, they
/// reuse it.
fn after_many_closes() {
    loop {
        let before = CLOSED.load(Ordering::Relaxed);
        drop(PAUSE.wait_timeout_while(RECLAIMING_PROCESS.lock(), Duration::from_secs(1), |_| true));
        if CLOSED.load(Ordering::Relaxed).wrapping_sub(before) <= RECLAIM_CLOSES_PER_SECOND {
            break;
        }
    }
    CLOSED.store(0, Ordering::Relaxed);
    page_pool::shrink();
    memory::reclaim();
}

/// Whether enough pages were freed since memory was last returned.
pub fn is_worth_reclaiming() -> bool {
    page_pool::freed() >= RECLAIM_BYTES
}

/// Called by a thread that dropped a large value. If enough pages were freed since the last time, one such
/// thread returns them to the system. Then it pauses and checks again on behalf of all calls made meanwhile,
/// which return immediately. A last pass returns what the end of such a burst has freed, however little.
pub fn after_a_drop() {
    let mut reclaiming_process = RECLAIMING_PROCESS.lock();
    let process = std::process::id();
    if *reclaiming_process == process {
        return;
    }
    let mut was_much = false;
    loop {
        let is_much = is_worth_reclaiming();
        if !std::mem::replace(&mut was_much, is_much) && !is_much {
            break;
        }
        *reclaiming_process = process;
        drop(reclaiming_process);
        page_pool::empty();
        memory::reclaim();
        reclaiming_process = RECLAIMING_PROCESS.lock();
        let waited = PAUSE.wait_timeout_while(reclaiming_process, RECLAIM_PAUSE, |_| true);
        (reclaiming_process, _) = waited.unwrap_or_else(PoisonError::into_inner);
    }
    *reclaiming_process = 0;
}

/// Memory that is kept for the nodes of this process: free pages, and the reserve. It is returned when the
/// last `NodeMemory` is dropped.
#[derive(Debug)]
pub struct NodeMemory(Option<page_pool::Use>);

impl NodeMemory {
    /// Keeps memory for one more node.
    pub fn begin() -> Self {
        let pages = page_pool::Use::begin();
        memory::keep_reserve();
        Self(Some(pages))
    }
}

impl Drop for NodeMemory {
    fn drop(&mut self) {
        self.0 = None;
        if !page_pool::has_users() {
            memory::end_reserve();
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::time::Duration;

    use super::{RECLAIMING_PROCESS, after_a_drop};
    use crate::base::limits::RECLAIM_BYTES;
    use crate::base::page_pool;
    use crate::runtime::os::clock::Clock;
    use crate::runtime::os::threads;

    #[test]
    fn a_process_that_was_forked_while_memory_was_returned_returns_its_own() {
        while page_pool::freed() < RECLAIM_BYTES {
            page_pool::give_back(&mut Arc::from([1; 4096].as_slice()));
        }
        // As if that thread had run in the parent.
        *RECLAIMING_PROCESS.lock() = std::process::id() + 1;
        threads::start("test-drop", after_a_drop).unwrap();
        let clock = Clock::start();
        let deadline = clock.now().after(Duration::from_secs(60));
        while page_pool::freed() >= RECLAIM_BYTES {
            assert!(clock.now() < deadline, "the freed pages were not returned");
            std::thread::yield_now();
        }
    }
}
