//! What POSIX lacks, on FreeBSD 14 and later.
#![expect(unsafe_code, reason = "rustix lacks these calls")]

use std::fs::File;
use std::ops::Range;
use std::os::fd::{AsRawFd, BorrowedFd};
use std::time::Duration;

use rustix::io::{Errno, Result};
use rustix::net::SendFlags;

use super::bsd::{checked, local_option, set_tcp_seconds};
pub use super::options::{preallocate, prefetch, sync_all, sync_data};
pub use super::suspend::boot_time;

pub const SEND_FLAGS: SendFlags = SendFlags::NOSIGNAL;

pub fn punch_hole(file: &File, bytes: &Range<u64>) -> Result<()> {
    let offset = |at: u64| at.try_into().map_err(|_| Errno::FBIG);
    let mut left =
        libc::spacectl_range { r_offset: offset(bytes.start)?, r_len: offset(bytes.end - bytes.start)? };
    // A call may do a part, and says what is left.
    while left.r_len > 0 {
        let asked = left;
        // SAFETY: both pointers are to locals.
        checked(unsafe {
            libc::fspacectl(file.as_raw_fd(), libc::SPACECTL_DEALLOC, &raw const asked, 0, &raw mut left)
        })?;
        if left.r_len >= asked.r_len {
            return Err(Errno::IO);
        }
    }
    Ok(())
}

pub fn set_ack_timeout(tcp: BorrowedFd<'_>, timeout: Duration) -> Result<()> {
    set_tcp_seconds(tcp, libc::TCP_MAXUNACKTIME, timeout)
}

pub fn peer_pid(socket: BorrowedFd<'_>) -> Result<u32> {
    // SAFETY: `xucred` is numbers and a union of a number and a raw pointer, so any bytes are valid.
    let pid = unsafe {
        local_option::<libc::xucred>(socket, libc::LOCAL_PEERCRED)?.cr_pid__c_anonymous_union.cr_pid
    };
    Ok(pid.unsigned_abs())
}
