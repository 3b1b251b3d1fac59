//! Free space of a file system.

use std::fs::File;
use std::io;

/// Bytes that an unprivileged process may still write to the file system of `file`. `u64::MAX` where that is unknown:
/// the file system reports no size, or a sandbox forbids the call.
pub fn free_space(file: &File) -> io::Result<u64> {
    match rustix::fs::fstatvfs(file) {
        Ok(found) => Ok(in_bytes(found.f_blocks, found.f_bavail, found.f_frsize)),
        Err(error) if super::is_unavailable(error) => Ok(u64::MAX),
        Err(error) => Err(error.into()),
    }
}

/// The size of a file system and its [`free_space`], in bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Capacity {
    pub size: u64,
    pub free: u64,
}

/// Measures the file system of `file`. `None` if it fails or reports no size.
pub fn capacity(file: &File) -> Option<Capacity> {
    let found = rustix::fs::fstatvfs(file).ok()?;
    let [size, free] =
        [found.f_blocks, found.f_bavail].map(|it| in_bytes(found.f_blocks, it, found.f_frsize));
    (size != u64::MAX).then_some(Capacity { size, free })
}

/// ramfs, tmpfs with `size=0` and some FUSE file systems report 0 or -1 blocks in all. FreeBSD reports a negative
/// number of available ones once root has written into its reserve.
fn in_bytes(total: u64, available: u64, block_bytes: u64) -> u64 {
    if total.cast_signed() <= 0 {
        return u64::MAX;
    }
    available.cast_signed().max(0).cast_unsigned().saturating_mul(block_bytes)
}

#[cfg(test)]
mod tests {
    use super::in_bytes;

    #[test]
    fn no_size_is_unknown_and_negative_space_is_none() {
        assert_eq!(in_bytes(100, 7, 4096), 7 * 4096);
        assert_eq!(in_bytes(100, 0, 4096), 0);
        assert_eq!(in_bytes(100, (-8_i64).cast_unsigned(), 4096), 0);
        assert_eq!(in_bytes(0, 0, 4096), u64::MAX);
        assert_eq!(in_bytes(u64::MAX, u64::MAX, 512), u64::MAX);
    }
}
