//! Atomic words that other processes can map.
#![expect(unsafe_code, reason = "the standard library cannot map memory")]

use std::fs::File;
use std::io::{self, Write};
use std::os::fd::AsRawFd;
use std::sync::atomic::AtomicU64;

use crate::platform;

/// `N` words, which are 0 at first.
pub(super) struct SharedWords<const N: usize>(*mut [AtomicU64; N]);

// SAFETY: the mapping belongs to this value, and has only atomics.
unsafe impl<const N: usize> Send for SharedWords<N> {}
// SAFETY: as above.
unsafe impl<const N: usize> Sync for SharedWords<N> {}

impl<const N: usize> SharedWords<N> {
    const BYTES: usize = size_of::<[AtomicU64; N]>();

    /// Also returns the file for [`Self::open`].
    pub(super) fn create() -> io::Result<(Self, File)> {
        let mut file = platform::memory_file()?;
        // A store into a hole would end the process if there were no space for it.
        file.write_all(&vec![0; Self::BYTES])?;
        Ok((Self::open(&file)?, file))
    }

    pub(super) fn open(file: &File) -> io::Result<Self> {
        if file.metadata()?.len() < Self::BYTES as u64 {
            return Err(io::ErrorKind::InvalidData.into());
        }
        // Writable also for readers: on some 32-bit processors an atomic load of 64 bits needs that.
        let access = libc::PROT_READ | libc::PROT_WRITE;
        // SAFETY: the system chooses an unused address.
        let start = unsafe {
            libc::mmap(std::ptr::null_mut(), Self::BYTES, access, libc::MAP_SHARED, file.as_raw_fd(), 0)
        };
        if start == libc::MAP_FAILED { Err(io::Error::last_os_error()) } else { Ok(Self(start.cast())) }
    }

    pub(super) fn get(&self) -> &[AtomicU64; N] {
        // SAFETY: the mapping is aligned and lies within the file, which no process shrinks. Any bits are a valid value.
        unsafe { &*self.0 }
    }
}

impl<const N: usize> Drop for SharedWords<N> {
    fn drop(&mut self) {
        // SAFETY: no reference outlives this value.
        unsafe { libc::munmap(self.0.cast(), Self::BYTES) };
    }
}
