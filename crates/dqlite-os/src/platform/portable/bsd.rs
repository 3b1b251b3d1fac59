//! Socket options that rustix lacks, for macOS and FreeBSD.
#![expect(unsafe_code, reason = "rustix lacks these calls")]

use std::ffi::c_int;
use std::io;
use std::mem::MaybeUninit;
use std::os::fd::{AsRawFd, BorrowedFd};
use std::time::Duration;

use rustix::io::{Errno, Result};

/// The result of a call that returns -1 and sets `errno`.
pub fn checked(returned: c_int) -> Result<()> {
    if returned == -1 {
        Err(Errno::from_io_error(&io::Error::last_os_error()).unwrap_or(Errno::IO))
    } else {
        Ok(())
    }
}

/// Reads an option of a Unix socket.
///
/// # Safety
/// Any bytes are a valid `T`.
pub unsafe fn local_option<T>(socket: BorrowedFd<'_>, option: c_int) -> Result<T> {
    let mut value = MaybeUninit::<T>::zeroed();
    let mut len = size_of::<T>().try_into().map_err(|_| Errno::INVAL)?;
    // SAFETY: the system writes at most `len` bytes, and the caller promises that they are valid.
    unsafe {
        let place = value.as_mut_ptr().cast();
        checked(libc::getsockopt(socket.as_raw_fd(), libc::SOL_LOCAL, option, place, &raw mut len))?;
        Ok(value.assume_init())
    }
}

/// Sets a TCP option that counts whole seconds. Zero would turn it off.
pub fn set_tcp_seconds(tcp: BorrowedFd<'_>, option: c_int, time: Duration) -> Result<()> {
    let seconds = c_int::try_from(time.as_secs().max(1)).map_err(|_| Errno::INVAL)?;
    let len = size_of_val(&seconds).try_into().map_err(|_| Errno::INVAL)?;
    let value = (&raw const seconds).cast();
    // SAFETY: the system reads `len` bytes of a local.
    checked(unsafe { libc::setsockopt(tcp.as_raw_fd(), libc::IPPROTO_TCP, option, value, len) })
}
