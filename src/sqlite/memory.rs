//! The allocator, which SQLite and the pages share with the program: what happens when no memory is left.
//!
//! The standard library ends the process when an allocation fails that was not made by `try_reserve`. So this
//! library allocates through [`Allocator`], which then releases reserved address space. The reserve costs no
//! memory, as it is never touched. It buys time in which statements are refused and free their memory.
//!
//! It also returns memory that glibc would keep: see `discards` and [`reclaim_own_arena`].
#![expect(unsafe_code, reason = "calls the C library's allocator")]

mod discards;

use std::alloc::{GlobalAlloc, Layout};
use std::ptr;

use self::discards::Discards;
use crate::base::limits::MEMORY_RESERVE_BYTES;
use crate::base::memory;
pub use crate::platform::trim_heap as reclaim;
use crate::platform::{HEAP_KEEPS_FREE_BLOCKS, Heap, discard, is_background_thread, monotonic_time};

/// The global allocator, except in a program that uses `dqlite-embed`, which has its own, and no reserve.
pub struct Allocator;

#[cfg(any(feature = "allocator", not(feature = "embedded")))]
#[global_allocator]
static ALLOCATOR: Allocator = Allocator;

// SAFETY: each block comes from the system's allocator, and returns to it with its layout.
unsafe impl GlobalAlloc for Allocator {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        // SAFETY: the caller's promises are those that the system's allocator wants.
        or_from_reserve(layout.size(), || unsafe { Heap.alloc(layout) })
    }

    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        // SAFETY: as above.
        or_from_reserve(layout.size(), || unsafe { Heap.alloc_zeroed(layout) })
    }

    unsafe fn realloc(&self, place: *mut u8, layout: Layout, size: usize) -> *mut u8 {
        // The system's allocator would move a growing block without returning the old one's memory. But it remaps the
        // largest ones, which needs no copy.
        const COPIED_MAX: usize = 8 << 20;
        if layout.size() < size.min(COPIED_MAX)
            && is_to_discard(layout)
            && let Ok(wanted) = Layout::from_size_align(size, layout.align())
            // SAFETY: the caller promises that the size is not zero.
            && let moved = unsafe { Heap.alloc(wanted) }
            && !moved.is_null()
        {
            // SAFETY: the blocks are distinct and have this many bytes, and the caller gives up the old one.
            unsafe {
                ptr::copy_nonoverlapping(place, moved, layout.size());
                discard_and_free(place, layout);
            }
            return moved;
        }
        // SAFETY: as above; a call that fails leaves the old allocation as it was, so that it can be repeated.
        or_from_reserve(size, || unsafe { Heap.realloc(place, layout, size) })
    }

    unsafe fn dealloc(&self, place: *mut u8, layout: Layout) {
        // SAFETY: the caller gives up the block.
        unsafe {
            if is_to_discard(layout) { discard_and_free(place, layout) } else { Heap.dealloc(place, layout) }
        }
    }
}

#[inline]
fn is_to_discard(block: Layout) -> bool {
    static DISCARDS: Discards = Discards::new();
    HEAP_KEEPS_FREE_BLOCKS && DISCARDS.admit(block.size(), is_background_thread, monotonic_time)
}

/// # Safety
/// As for [`GlobalAlloc::dealloc`].
unsafe fn discard_and_free(block: *mut u8, layout: Layout) {
    // SAFETY: the caller gives up the block, and the system's allocator gets it only afterwards.
    unsafe {
        discard(block, layout.size());
        Heap.dealloc(block, layout);
    }
}

#[inline]
fn or_from_reserve(size: usize, allocate: impl Fn() -> *mut u8) -> *mut u8 {
    let place = allocate();
    if place.is_null() { from_reserve(size, allocate) } else { place }
}

/// Releases the reserve and retries. This is for small requests only: callers check in advance whether a large one is
/// possible.
#[cold]
fn from_reserve(size: usize, allocate: impl Fn() -> *mut u8) -> *mut u8 {
    if size > MEMORY_RESERVE_BYTES / 4 {
        return ptr::null_mut();
    }
    release(memory::spend_reserve());
    allocate()
}

fn release(reserve: Option<usize>) {
    if let Some(address) = reserve {
        // SAFETY: `keep_reserve` mapped this for this purpose only, and only one caller gets the address.
        unsafe { libc::munmap(ptr::without_provenance_mut(address), MEMORY_RESERVE_BYTES) };
    }
}

/// For a thread that ends: returns the first free memory of its arena to the system.
///
/// The next thread of its kind may get another arena, so in time each arena would keep what the largest kind needs.
/// [`reclaim`] leaves the free end of an arena alone, and only allocating it reaches it. That can grow the arena, so
/// the blocks together stay below the size of a huge page, which the kernel makes resident as a whole.
pub fn reclaim_own_arena() {
    const BLOCK: Layout = Layout::new::<[u8; 256 << 10]>();
    if !HEAP_KEEPS_FREE_BLOCKS {
        return;
    }
    // SAFETY: the size is not zero.
    let blocks = [(); 6].map(|()| unsafe { Heap.alloc(BLOCK) });
    for block in blocks.into_iter().filter(|block| !block.is_null()) {
        // SAFETY: allocated right here, and never read.
        unsafe { discard_and_free(block, BLOCK) };
    }
}

/// Releases the reserve when the last node ends.
pub fn end_reserve() {
    release(memory::end_reserve());
}

/// Creates the reserve, if it is not there: at the start, and again after memory was short. Cheap while it is
/// there.
pub fn keep_reserve() {
    if cfg!(all(feature = "embedded", not(feature = "allocator"))) || memory::has_reserve() {
        return;
    }
    let access = libc::PROT_READ | libc::PROT_WRITE;
    let kind = libc::MAP_PRIVATE | libc::MAP_ANONYMOUS;
    // SAFETY: asks for new pages at an address of the system's choice.
    let place = unsafe { libc::mmap(ptr::null_mut(), MEMORY_RESERVE_BYTES, access, kind, -1, 0) };
    if place != libc::MAP_FAILED && !memory::keep_reserve(place.addr()) {
        // SAFETY: mapped right here; another thread was faster.
        unsafe { libc::munmap(place, MEMORY_RESERVE_BYTES) };
    }
}
