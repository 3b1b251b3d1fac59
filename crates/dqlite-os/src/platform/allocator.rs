//! The allocator and heap trimming. They depend on the C library, so both implementations share them.

#[cfg(target_env = "gnu")]
mod first_alone;

#[cfg(not(target_env = "musl"))]
pub use std::alloc::System as Heap;

// For this library alone: the program keeps its `malloc`.
#[cfg(target_env = "musl")]
pub use mimalloc::MiMalloc as Heap;

/// Whether a freed block can stay resident for good, in spite of [`trim_heap`]. glibc leaves the free end of each
/// thread's arena alone until that is twice as large as the largest block that was ever freed.
pub const HEAP_KEEPS_FREE_BLOCKS: bool = cfg!(target_env = "gnu");

/// Returns the memory of a block to the system, except for its ends. The block stays allocated, and loses its content.
///
/// # Safety
///
/// The caller must own these bytes exclusively, and not read them afterwards.
#[expect(unsafe_code, reason = "calls the system on memory of the allocator")]
pub unsafe fn discard(block: *mut u8, size: usize) {
    // SAFETY: takes no pointer.
    let Ok(page @ 1..) = usize::try_from(unsafe { libc::sysconf(libc::_SC_PAGESIZE) }) else { return };
    let skipped = block.addr().wrapping_neg() % page;
    let length = size.saturating_sub(skipped) / page * page;
    // SAFETY: the range is within the caller's block. It fails for locked memory, which then stays.
    let _ = unsafe { libc::madvise(block.wrapping_add(skipped).cast(), length, libc::MADV_DONTNEED) };
}

/// Makes the allocator return its free memory to the system. Takes long where that is much, and threads that
/// allocate from the same arena wait. So do not call it on a thread that others wait for.
///
/// FreeBSD's allocator returns memory by itself.
#[cfg_attr(
    any(target_env = "gnu", target_env = "musl", target_os = "macos"),
    expect(unsafe_code, reason = "calls the C library's allocator")
)]
pub fn trim_heap() {
    #[cfg(target_env = "gnu")]
    {
        // In a program with another `malloc`, the first call sets up glibc's heap, and a concurrent one crashes.
        static TRIMS: first_alone::FirstAlone = first_alone::FirstAlone::new();
        TRIMS.run(|| {
            // SAFETY: takes no pointer, and locks what it looks at once the heap is set up.
            unsafe { libc::malloc_trim(0) };
        });
    }

    #[cfg(target_env = "musl")]
    {
        unsafe extern "C" {
            safe fn mi_thread_init();
            safe fn mi_collect(force: bool);
        }
        // A thread that has not allocated yet would collect nothing.
        mi_thread_init();
        mi_collect(true);
    }

    #[cfg(target_os = "macos")]
    {
        unsafe extern "C" {
            fn malloc_zone_pressure_relief(zone: *mut libc::c_void, goal: usize) -> usize;
        }
        // SAFETY: null stands for all zones, and 0 for as much as possible; any thread may call it.
        let _bytes = unsafe { malloc_zone_pressure_relief(std::ptr::null_mut(), 0) };
    }
}
