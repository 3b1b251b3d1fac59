//! Page pool: free page buffers, for the whole process.
//!
//! A page is allocated by the thread that runs a statement, and freed by the one that drops the last version or log
//! entry that refers to it. The system allocator returns it to the first thread's arena, where it may stay unused for a
//! long time. With a dozen threads, that retains three times the memory in use. This pool makes each free page
//! available to any thread, for as long as the process has a node.
//!
//! Pages of zeros share one buffer. A SQLite that was built to erase deleted data writes them for all pages
//! of a dropped table.

use std::cell::Cell;
use std::sync::{Arc, MutexGuard};

use super::fork_safe::{ProcessMutex, ProcessOnce};
use super::limits::{FREE_PAGES_KEPT, FREE_PAGES_MAX};

/// The usual page size. Other sizes are rare, and are not pooled.
pub const BUFFER_BYTES: usize = 4096;

static FREE: ProcessMutex<Free> =
    ProcessMutex::new(Free { process: 0, users: 0, buffers: Vec::new(), freed: 0 });

/// The number of buffers by which the heap grows at a time. From 128 KiB on, glibc would map the block separately or
/// trim the heap again.
const GROWTH_BUFFERS: usize = 28;

thread_local! {
    /// The buffers that this thread has allocated since it last grew the heap.
    static ALLOCATED: Cell<usize> = const { Cell::new(0) };
}

static ZEROS: ProcessOnce<Arc<[u8]>> = ProcessOnce::empty();

#[derive(Default)]
struct Free {
    /// The ID of the process that `users` refers to. A forked child inherits none of its nodes.
    process: u32,
    /// The number of nodes in the process.
    users: usize,
    buffers: Vec<Arc<[u8]>>,
    /// Bytes of buffers that were not kept since the last [`empty`] or [`shrink`].
    freed: usize,
}

impl Free {
    /// Keeps a buffer for reuse, unless there is no node or the pool is full.
    fn keep(&mut self, buffer: &mut Arc<[u8]>) {
        if self.users > 0 && self.buffers.len() < FREE_PAGES_MAX {
            self.buffers.push(std::mem::take(buffer));
        } else {
            self.freed = self.freed.saturating_add(BUFFER_BYTES);
        }
    }

    /// Adds a user in this process.
    fn begin_use(&mut self, process: u32) {
        if std::mem::replace(&mut self.process, process) != process {
            self.users = 0;
        }
        self.users += 1;
    }

    /// Removes one user. Returns the buffers that are not needed any more.
    fn end_use(&mut self) -> Vec<Arc<[u8]>> {
        self.users = self.users.saturating_sub(1);
        if self.users == 0 { std::mem::take(&mut self.buffers) } else { Vec::new() }
    }
}

fn free() -> MutexGuard<'static, Free> {
    FREE.lock()
}

/// A user of the pool: buffers are kept as long as there is one.
#[derive(Debug)]
pub struct Use(());

impl Use {
    /// Adds a user.
    pub fn begin() -> Self {
        free().begin_use(std::process::id());
        Self(())
    }
}

impl Drop for Use {
    fn drop(&mut self) {
        let waiting = free().end_use();
        // Freed outside of the lock.
        drop(waiting);
    }
}

/// Whether the process has a user.
pub fn has_users() -> bool {
    free().users > 0
}

/// Whether the free buffers suffice for some ordinary transactions.
pub fn has_plenty() -> bool {
    const PLENTY_BYTES: usize = 2 << 20;
    free().buffers.len() >= PLENTY_BYTES / BUFFER_BYTES
}

/// A buffer that holds a copy of `bytes`.
pub fn copy_of(bytes: &[u8]) -> Arc<[u8]> {
    if bytes.len() == BUFFER_BYTES {
        if is_zero(bytes) {
            return zeros();
        }
        let waiting = free().buffers.pop();
        if let Some(mut buffer) = waiting
            && let Some(place) = Arc::get_mut(&mut buffer)
        {
            place.copy_from_slice(bytes);
            return buffer;
        }
    }
    allocate(bytes)
}

/// A new buffer with a copy of `bytes`.
///
/// glibc grows a thread's heap only as far as a request needs, which costs a call of `mprotect` for each page. A larger block
/// that is freed at once leaves the heap grown for the next pages. It is never touched, so it takes no memory.
fn allocate(bytes: &[u8]) -> Arc<[u8]> {
    ALLOCATED.set((ALLOCATED.get() + 1) % GROWTH_BUFFERS);
    if ALLOCATED.get() == 0 {
        let mut block = Vec::<u8>::new();
        // If this fails, the heap just grows page by page. The extra buffer accounts for allocation headers.
        let _ = block.try_reserve_exact((GROWTH_BUFFERS + 1) * BUFFER_BYTES);
        std::hint::black_box(block);
    }
    Arc::from(bytes)
}

/// A buffer of [`BUFFER_BYTES`], whose content `fill` provides.
pub fn filled_by<E>(fill: impl FnOnce(&mut [u8]) -> Result<(), E>) -> Result<Arc<[u8]>, E> {
    let waiting = free().buffers.pop();
    let mut buffer = waiting.unwrap_or_else(|| allocate(&[0; BUFFER_BYTES]));
    let filled = Arc::get_mut(&mut buffer).map_or(Ok(()), fill);
    filled.map(|()| buffer)
}

/// The buffer that all pages of zeros share.
pub fn zeros() -> Arc<[u8]> {
    Arc::clone(shared_zeros())
}

fn shared_zeros() -> &'static Arc<[u8]> {
    ZEROS.get_or_init(|| Arc::from([0; BUFFER_BYTES].as_slice()))
}

/// Whether all bytes are zero. Quick for [`zeros`], and for pages in use, which almost always begin with other bytes.
pub fn is_zero(bytes: &[u8]) -> bool {
    let zeros: &[u8] = shared_zeros();
    std::ptr::eq(bytes, zeros) || bytes.chunks(BUFFER_BYTES).all(|chunk| zeros.starts_with(chunk))
}

/// Moves the buffer into the pool if this is its last reference.
pub fn give_back(buffer: &mut Arc<[u8]>) {
    if is_reusable(buffer) {
        free().keep(buffer);
    }
}

fn is_reusable(buffer: &mut Arc<[u8]>) -> bool {
    // Most references are not the last one, and reading the count needs no locked instruction.
    buffer.len() == BUFFER_BYTES && Arc::strong_count(buffer) == 1 && Arc::get_mut(buffer).is_some()
}

/// Bytes of buffers that were freed instead of pooled since the last call of [`empty`] or [`shrink`].
pub fn freed() -> usize {
    free().freed
}

/// Frees all pooled buffers, and resets [`freed`].
pub fn empty() {
    let mut pool = free();
    let waiting = std::mem::take(&mut pool.buffers);
    pool.freed = 0;
    drop(pool);
    drop(waiting);
}

/// Frees the pooled buffers beyond [`FREE_PAGES_KEPT`], and resets [`freed`].
pub fn shrink() {
    let mut pool = free();
    let kept = pool.buffers.len().min(FREE_PAGES_KEPT);
    let excess = pool.buffers.split_off(kept);
    pool.freed = 0;
    drop(pool);
    drop(excess);
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::super::limits::FREE_PAGES_MAX;
    use super::{BUFFER_BYTES, Free, Use, copy_of, give_back, is_reusable};

    #[test]
    fn nothing_waits_when_the_last_node_of_the_process_has_ended() {
        let mut free = Free::default();
        let keep = |free: &mut Free| {
            let before = free.buffers.len();
            free.keep(&mut Arc::from([1; BUFFER_BYTES].as_slice()));
            free.buffers.len() > before
        };
        assert!(!keep(&mut free), "nobody needs it");
        free.begin_use(7);
        // The process with the first node was forked.
        free.begin_use(8);
        free.begin_use(8);
        assert!(keep(&mut free));
        assert_eq!(free.end_use().len(), 0);
        assert!(keep(&mut free), "another node goes on");
        assert_eq!(free.end_use().len(), 2);
        assert!(!keep(&mut free), "databases may be dropped after their node");
    }

    #[test]
    fn only_a_buffer_that_nobody_else_has_is_used_again_and_no_more_than_so_many_wait() {
        let _node = Use::begin();
        let mut first = copy_of(&[1; BUFFER_BYTES]);
        let second = Arc::clone(&first);
        give_back(&mut first);
        assert_eq!((first.len(), second[0]), (BUFFER_BYTES, 1), "it is in use");
        drop(second);
        let weak = Arc::downgrade(&first);
        give_back(&mut first);
        assert_eq!(first.len(), BUFFER_BYTES, "somebody watches it");
        drop(weak);
        assert!(is_reusable(&mut first));
        // Other tests fill and empty the pool of the process.
        let mut pool = Free { users: 1, ..Free::default() };
        for _ in 0..FREE_PAGES_MAX + 10 {
            pool.keep(&mut Arc::from([2; BUFFER_BYTES].as_slice()));
        }
        assert_eq!((pool.buffers.len(), pool.freed), (FREE_PAGES_MAX, 10 * BUFFER_BYTES));
        // A copy frees a place in that pool, unless another test is quicker.
        let is_taken_back = |_| {
            let mut page = copy_of(&[2; BUFFER_BYTES]);
            give_back(&mut page);
            page.is_empty()
        };
        assert!((0..FREE_PAGES_MAX).any(is_taken_back));
        let again = copy_of(&[3; BUFFER_BYTES]);
        assert!(again.iter().all(|byte| *byte == 3));
        let mut zeros = copy_of(&[0; BUFFER_BYTES]);
        let others = copy_of(&[0; BUFFER_BYTES]);
        assert!(Arc::ptr_eq(&zeros, &others), "zeros are held once");
        give_back(&mut zeros);
        let mut last = [0; BUFFER_BYTES];
        last[BUFFER_BYTES - 1] = 1;
        assert_eq!((&*copy_of(&last), &*others), (last.as_slice(), [0; BUFFER_BYTES].as_slice()));
        let mut small = copy_of(&[4; 512]);
        give_back(&mut small);
        assert_eq!(&*small, [4; 512]);
    }
}
