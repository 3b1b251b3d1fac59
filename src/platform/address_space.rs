//! Address space: its limit, and how to map pages that mostly stay untouched.

use rustix::process::{Resource, getrlimit};

/// The flag of `mmap` for such pages. Without it Linux refuses more of them than it has memory.
#[cfg(target_os = "linux")]
pub const MAP_UNRESERVED: i32 = libc::MAP_NORESERVE;
/// Other systems need no such flag.
#[cfg(not(target_os = "linux"))]
pub const MAP_UNRESERVED: i32 = 0;

/// The process's limit for writable address space in bytes, if it has one.
pub fn address_space_limit() -> Option<u64> {
    [Resource::As, Resource::Data].into_iter().filter_map(|limit| getrlimit(limit).current).min()
}
