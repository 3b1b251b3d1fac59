//! A small heap of this library's own, for allocations that must not fail after the reserve is spent. SQLite and the program can
//! take the reserve as soon as it is released, but not this memory.

use std::alloc::Layout;
use std::cell::UnsafeCell;
use std::ptr::{self, NonNull};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use linked_list_allocator::Heap;

pub(super) struct LastResort {
    /// The address of its memory, or 0 before it has any. The memory is never returned, since blocks may outlive all nodes.
    start: AtomicUsize,
    bytes: usize,
    /// A spin lock, since a mutex allocates on some systems.
    is_locked: AtomicBool,
    heap: UnsafeCell<Heap>,
}

// SAFETY: only `with_heap` reaches the heap, under the lock.
unsafe impl Sync for LastResort {}

impl LastResort {
    pub(super) const fn new(bytes: usize) -> Self {
        Self {
            start: AtomicUsize::new(0),
            bytes,
            is_locked: AtomicBool::new(false),
            heap: UnsafeCell::new(Heap::empty()),
        }
    }

    pub(super) fn has_memory(&self) -> bool {
        self.start.load(Ordering::Acquire) != 0
    }

    /// Gives it its memory. Returns `false` if it has some already.
    ///
    /// # Safety
    /// `start` points to as many writable bytes as [`Self::new`] was told, which nothing else uses if this succeeds.
    pub(super) unsafe fn adopt(&self, start: *mut u8) -> bool {
        self.with_heap(|heap| {
            let is_first = !self.has_memory();
            if is_first {
                // SAFETY: the caller's contract; the heap is still empty.
                unsafe { heap.init(start, self.bytes) };
                self.start.store(start.addr(), Ordering::Release);
            }
            is_first
        })
    }

    #[inline]
    pub(super) fn owns(&self, block: *mut u8) -> bool {
        let start = self.start.load(Ordering::Relaxed);
        block.addr().wrapping_sub(start) < self.bytes && start != 0
    }

    pub(super) fn is_almost_empty(&self) -> bool {
        self.has_memory() && self.with_heap(|heap| heap.used()) < self.bytes / 8
    }

    /// Returns null if there is no room.
    pub(super) fn alloc(&self, layout: Layout) -> *mut u8 {
        if !self.has_memory() {
            return ptr::null_mut();
        }
        self.with_heap(|heap| heap.allocate_first_fit(layout)).map_or(ptr::null_mut(), NonNull::as_ptr)
    }

    /// # Safety
    /// [`Self::alloc`] has returned this block for this layout, and the caller gives it up.
    #[cold]
    pub(super) unsafe fn dealloc(&self, block: *mut u8, layout: Layout) {
        if let Some(block) = NonNull::new(block) {
            // SAFETY: the caller's contract.
            self.with_heap(|heap| unsafe { heap.deallocate(block, layout) });
        }
    }

    fn with_heap<R>(&self, call: impl FnOnce(&mut Heap) -> R) -> R {
        while self.is_locked.swap(true, Ordering::Acquire) {
            std::thread::yield_now();
        }
        // SAFETY: this thread has the lock.
        let result = call(unsafe { &mut *self.heap.get() });
        self.is_locked.store(false, Ordering::Release);
        result
    }
}

#[cfg(test)]
mod tests {
    use super::{LastResort, Layout};

    #[test]
    fn blocks_come_from_its_memory_until_that_is_full_and_again_when_they_are_freed() {
        const BYTES: usize = 64 << 10;
        const BLOCK: Layout = Layout::new::<[u64; 512]>();
        let heap = LastResort::new(BYTES);
        assert!(heap.alloc(BLOCK).is_null() && !heap.owns(std::ptr::without_provenance_mut(4096)));
        let mut memory = vec![0_u64; BYTES / 8];
        let start = memory.as_mut_ptr().cast::<u8>();
        // SAFETY: the vector has this size, and is not used otherwise.
        assert!(unsafe { heap.adopt(start) && !heap.adopt(start) });
        assert!(!heap.owns(start.wrapping_sub(1)) && !heap.owns(start.wrapping_add(BYTES)));
        for _ in 0..2 {
            let blocks =
                Vec::from_iter(std::iter::repeat_with(|| heap.alloc(BLOCK)).take_while(|it| !it.is_null()));
            assert_eq!(blocks.len(), BYTES / BLOCK.size());
            assert!(blocks.iter().all(|block| heap.owns(*block)) && !heap.is_almost_empty());
            // SAFETY: allocated right here.
            blocks.into_iter().for_each(|block| unsafe { heap.dealloc(block, BLOCK) });
            assert!(heap.is_almost_empty());
        }
    }
}
