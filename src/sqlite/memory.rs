//! The allocator, which SQLite and the pages share with the program: what happens when no memory is left.
//!
//! The standard library ends the process when an allocation fails that was not made by `try_reserve`. So this
//! library allocates through [`Allocator`], which then releases reserved address space. The reserve costs no
//! memory, as it is never touched. It buys time in which statements are refused and free their memory. If running
//! statements take the reserve too, allocations come from `last_resort`.
//!
//! It also returns memory that glibc would keep: see `discards` and [`reclaim_own_arena`].
#![expect(unsafe_code, reason = "calls the C library's allocator")]

mod discards;
mod last_resort;

use std::alloc::{GlobalAlloc, Layout};
use std::ptr;
use std::sync::atomic::{AtomicU64, Ordering};

use self::discards::Discards;
use self::last_resort::LastResort;
use crate::base::limits::{LAST_RESORT_BYTES, MEMORY_RESERVE_BYTES};
use crate::base::memory;
pub use crate::platform::trim_heap as reclaim;
use crate::platform::{
    HEAP_KEEPS_FREE_BLOCKS, Heap, Resident, address_space_limit, discard, is_background_thread,
    monotonic_time, resident_memory,
};

/// The reserve is for small requests only: callers check in advance whether a large one is possible.
const FROM_RESERVE_MAX: usize = 8 << 20;

/// The room that a first reserve leaves for the node's threads and the program's.
const HEADROOM_BYTES: usize = 64 << 20;

/// The global allocator, except in a program that uses `dqlite-embed`, which has its own, and no reserve.
pub struct Allocator;

#[cfg(any(feature = "allocator", not(feature = "embedded")))]
#[global_allocator]
static ALLOCATOR: Allocator = Allocator;

static LAST_RESORT: LastResort = LastResort::new(LAST_RESORT_BYTES);

// SAFETY: each block comes from the system's allocator or from the last resort, and returns there with its layout.
unsafe impl GlobalAlloc for Allocator {
    // Inlined, these four would add a tenth to the size of the library.
    #[inline(never)]
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        // SAFETY: the caller's promises are those that the system's allocator wants.
        let place = unsafe { Heap.alloc(layout) };
        // SAFETY: as above.
        if place.is_null() { unsafe { from_reserve(layout) } } else { place }
    }

    #[inline(never)]
    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        // SAFETY: as above.
        let place = unsafe { Heap.alloc_zeroed(layout) };
        // SAFETY: as above.
        if place.is_null() { unsafe { zeroed_from_reserve(layout) } } else { place }
    }

    #[inline(never)]
    unsafe fn realloc(&self, place: *mut u8, layout: Layout, size: usize) -> *mut u8 {
        // The system's allocator would move a growing block without returning the old one's memory. But it remaps the
        // largest ones, which needs no copy.
        const COPIED_MAX: usize = 8 << 20;
        if LAST_RESORT.owns(place) {
            // SAFETY: the caller's promises are those that this wants.
            return unsafe { self.move_block(place, layout, size) };
        }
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
        // SAFETY: as above.
        let resized = unsafe { Heap.realloc(place, layout, size) };
        if resized.is_null() && size <= FROM_RESERVE_MAX {
            // SAFETY: a call that fails leaves the old block as it was.
            unsafe { self.move_block(place, layout, size) }
        } else {
            resized
        }
    }

    #[inline(never)]
    unsafe fn dealloc(&self, place: *mut u8, layout: Layout) {
        // SAFETY: the caller gives up the block.
        unsafe {
            if LAST_RESORT.owns(place) {
                LAST_RESORT.dealloc(place, layout);
            } else if is_to_discard(layout) {
                discard_and_free(place, layout);
            } else {
                Heap.dealloc(place, layout);
            }
        }
    }
}

impl Allocator {
    /// # Safety
    /// As for [`GlobalAlloc::realloc`].
    #[cold]
    unsafe fn move_block(&self, place: *mut u8, layout: Layout, size: usize) -> *mut u8 {
        let Ok(wanted) = Layout::from_size_align(size, layout.align()) else { return ptr::null_mut() };
        // SAFETY: the size is not zero. The blocks are distinct and have this many bytes, and the caller gives up the old one.
        unsafe {
            let moved = self.alloc(wanted);
            if !moved.is_null() {
                ptr::copy_nonoverlapping(place, moved, layout.size().min(size));
                self.dealloc(place, layout);
            }
            moved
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

/// Releases the reserve and retries.
///
/// # Safety
/// As for [`GlobalAlloc::alloc`].
#[cold]
unsafe fn from_reserve(layout: Layout) -> *mut u8 {
    if layout.size() > FROM_RESERVE_MAX {
        return ptr::null_mut();
    }
    release(memory::spend_reserve());
    // SAFETY: the caller's contract.
    let place = unsafe { Heap.alloc(layout) };
    // Larger requests are checked, except where a buffer doubles.
    if place.is_null() && layout.size() <= 2 * memory::LARGE_BYTES {
        LAST_RESORT.alloc(layout)
    } else {
        place
    }
}

/// # Safety
/// As for [`GlobalAlloc::alloc_zeroed`].
#[cold]
unsafe fn zeroed_from_reserve(layout: Layout) -> *mut u8 {
    // SAFETY: the caller's contract; a block has the size of its layout.
    unsafe {
        let place = from_reserve(layout);
        if !place.is_null() {
            place.write_bytes(0, layout.size());
        }
        place
    }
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
    // A process that can barely start does without.
    if !LAST_RESORT.has_memory() && can_map(MEMORY_RESERVE_BYTES + LAST_RESORT_BYTES) {
        keep_last_resort();
    }
    // Without a shortage, the reserve must not take the last room from the program.
    let is_affordable = memory::is_spent()
        || address_space_limit().is_none()
        || can_map(MEMORY_RESERVE_BYTES + HEADROOM_BYTES);
    let Some(place) = is_affordable.then(|| map(MEMORY_RESERVE_BYTES)).flatten() else {
        return do_without_reserve();
    };
    if !memory::keep_reserve(place.addr()) {
        // SAFETY: mapped right here; another thread was faster.
        unsafe { unmap(place, MEMORY_RESERVE_BYTES) };
    }
}

fn keep_last_resort() {
    let Some(place) = map(LAST_RESORT_BYTES) else { return };
    // SAFETY: mapped right here, and unmapped only if another thread was faster.
    unsafe {
        if !LAST_RESORT.adopt(place) {
            unmap(place, LAST_RESORT_BYTES);
        }
    }
}

/// glibc keeps the address space of its arenas, so room for the reserve may never return. A shortage therefore also ends once the
/// process has returned as much memory as the reserve has, or uses little of its limit. It pauses while pages are free. The last resort
/// is then the only protection.
#[cold]
fn do_without_reserve() {
    const CHECK_MILLIS: u128 = 250;
    static CHECKED_IN: AtomicU64 = AtomicU64::new(0);
    let interval = u64::try_from(monotonic_time().as_millis() / CHECK_MILLIS).unwrap_or(0);
    let is_due = memory::is_spent() && CHECKED_IN.swap(interval, Ordering::Relaxed) != interval;
    if !is_due || !LAST_RESORT.is_almost_empty() {
        return;
    }
    let is_unused = |resident: Resident| {
        resident.peak.saturating_sub(resident.now) >= MEMORY_RESERVE_BYTES as u64
            || address_space_limit().is_some_and(|limit| resident.now <= limit / 8)
    };
    if resident_memory().is_some_and(is_unused) {
        end_reserve();
    } else {
        memory::use_free_pages();
    }
}

/// Whether a thread with this stack can start safely. The C library and the standard library allocate for a new thread without
/// [`Allocator`], and end the process if that fails.
pub fn has_room_for_thread(stack_bytes: usize) -> bool {
    const MARGIN_BYTES: usize = 256 << 10;
    if !memory::is_short() && address_space_limit().is_none() {
        return true;
    }
    // Usually the stack of an earlier thread is reused, and no statement is about to take the margin.
    let bytes = if memory::is_short() { stack_bytes + 4 * MARGIN_BYTES } else { MARGIN_BYTES };
    can_map(bytes)
}

fn can_map(bytes: usize) -> bool {
    // SAFETY: mapped right here, and never used.
    map(bytes).map(|place| unsafe { unmap(place, bytes) }).is_some()
}

/// # Safety
/// [`map`] has returned these bytes, and nothing uses them.
unsafe fn unmap(place: *mut u8, bytes: usize) {
    // SAFETY: the caller's contract.
    unsafe { libc::munmap(place.cast(), bytes) };
}

/// Writable address space, which takes no memory until it is touched.
fn map(bytes: usize) -> Option<*mut u8> {
    let access = libc::PROT_READ | libc::PROT_WRITE;
    let kind = libc::MAP_PRIVATE | libc::MAP_ANONYMOUS;
    // SAFETY: asks for new pages at an address of the system's choice.
    let place = unsafe { libc::mmap(ptr::null_mut(), bytes, access, kind, -1, 0) };
    (place != libc::MAP_FAILED).then_some(place.cast())
}
