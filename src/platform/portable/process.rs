//! Clock and limits on POSIX systems.
#![expect(unsafe_code, reason = "rustix lacks this call")]

pub use super::system::boot_time;

/// How many file descriptors the process may have now. Unlike `RLIMIT_NOFILE`, this includes `kern.maxfilesperproc`.
pub fn descriptor_limit() -> u64 {
    // SAFETY: takes no argument.
    u64::try_from(unsafe { libc::getdtablesize() }).unwrap_or(u64::MAX)
}
