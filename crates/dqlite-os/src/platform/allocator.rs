//! The allocator and heap trimming. They depend on the C library, so both implementations share them.

#[cfg(not(target_env = "musl"))]
pub use std::alloc::System as Heap;

// For this library alone: the program keeps its `malloc`.
#[cfg(target_env = "musl")]
pub use mimalloc::MiMalloc as Heap;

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
    // SAFETY: takes no pointer, may be called by any thread at any time, and locks what it looks at.
    let _something_was = unsafe { libc::malloc_trim(0) };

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
