//! Files on Linux.

use std::fs::File;
use std::io::{self, IoSliceMut};
use std::num::NonZeroU64;
use std::ops::Range;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};

use rustix::fs::{
    Advice, FallocateFlags, MemfdFlags, SealFlags, fadvise, fallocate, fcntl_add_seals, memfd_create,
};
use rustix::io::{Errno, ReadWriteFlags, Result, preadv2};

use crate::platform::posix::{create_and_unlink, private_file};

/// Whether `out` was filled from the system's cache, without waiting for the disk. `None` if the system cannot tell.
pub fn read_cached(file: &File, offset: u64, out: &mut [u8]) -> Option<bool> {
    /// A sandbox never lifts its filter, and may log each call that it refuses.
    static IS_REFUSED: AtomicBool = AtomicBool::new(false);
    if IS_REFUSED.load(Ordering::Relaxed) {
        return None;
    }
    let len = out.len();
    match preadv2(file, &mut [IoSliceMut::new(out)], offset, ReadWriteFlags::NOWAIT) {
        Err(Errno::PERM | Errno::ACCESS | Errno::NOSYS) => {
            IS_REFUSED.store(true, Ordering::Relaxed);
            None
        }
        // This concerns only the file's own file system.
        Err(Errno::OPNOTSUPP) => None,
        read => Some(read == Ok(len)),
    }
}

/// An empty file without a name, which cannot shrink.
pub fn memory_file() -> io::Result<File> {
    let file = memfd_create(c"dqlite-reads", MemfdFlags::CLOEXEC | MemfdFlags::ALLOW_SEALING)?;
    fcntl_add_seals(&file, SealFlags::SHRINK)?;
    Ok(file.into())
}

/// Lets the system begin to read these bytes.
pub fn prefetch(file: &File, offset: u64, len: NonZeroU64) -> Result<()> {
    fadvise(file, offset, Some(len), Advice::WillNeed)
}

/// Asks the system to drop the file's clean pages from its cache, so that the next reads come from the disk.
pub fn drop_cached(file: &File) {
    // Only advice: without it the cached bytes are read.
    let _ = fadvise(file, 0, None, Advice::DontNeed);
}

/// Reserves space for the first `len` bytes. A shorter file gets this length.
///
/// # Errors
/// The file system's error: not all can reserve space.
pub fn preallocate(file: &File, len: u64) -> Result<()> {
    fallocate(file, FallocateFlags::empty(), 0, len)
}

/// Makes these bytes zeros that take no space. The length stays.
///
/// # Errors
/// The file system's error: not all have holes.
pub fn punch_hole(file: &File, bytes: &Range<u64>) -> Result<()> {
    let flags = FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE;
    fallocate(file, flags, bytes.start, bytes.end - bytes.start)
}

/// Makes the content and the length durable.
pub fn sync_data(file: &File) -> io::Result<()> {
    file.sync_data()
}

/// Makes a file with its metadata, or the names in a directory, durable.
pub fn sync_all(file: &File) -> io::Result<()> {
    file.sync_all()
}

/// Creates a file without a name.
pub fn unlinked_file(directory: &Path) -> io::Result<File> {
    // Some file systems lack `O_TMPFILE`.
    private_file().custom_flags(libc::O_TMPFILE).open(directory).or_else(|_| create_and_unlink(directory))
}

/// Lets [`lock_holder`] find this process, which has locked the file. Linux keeps a list itself.
pub fn note_lock_holder(_lock_file: &File) {}

/// Undoes [`note_lock_holder`], before the lock is released.
pub fn forget_lock_holder(_lock_file: &File) {}

/// The process that holds the `flock` on `locked`, which is the lock file or its directory, if that can be found out.
/// The process that took the lock may have ended, and have left it to one that was forked from it.
pub fn lock_holder(locked: &File, _lock_file: &Path) -> Option<u32> {
    let inode = locked.metadata().ok()?.ino().to_string();
    let holds = |pid: &u32| {
        let descriptors = std::fs::read_dir(format!("/proc/{pid}/fdinfo")).into_iter().flatten().flatten();
        descriptors.into_iter().any(|descriptor| locker(&descriptor.path(), &inode).is_some())
    };
    let taker = locker(Path::new("/proc/locks"), &inode);
    let processes = std::fs::read_dir("/proc").into_iter().flatten().flatten();
    let mut processes = processes.filter_map(|process| process.file_name().to_str()?.parse().ok());
    taker.filter(holds).or_else(|| processes.find(holds)).or(taker)
}

/// The process that locked this inode, from the system's list of locks.
fn locker(list: &Path, inode: &str) -> Option<u32> {
    std::fs::read_to_string(list).ok()?.lines().find_map(|line| {
        // "1: FLOCK  ADVISORY  WRITE 1234 fd:01:5678 0 EOF", perhaps behind "lock:"
        let mut words = line.split_whitespace().skip_while(|word| *word != "FLOCK");
        let pid = words.nth(3)?;
        let place = words.next()?;
        (place.rsplit(':').next() == Some(inode)).then(|| pid.parse().ok())?
    })
}

/// Starts writing this part of a file to disk, so that a later sync has less to do.
pub fn write_back(file: &File, offset: u64, length: NonZeroU64) -> io::Result<()> {
    Ok(fadvise(file, offset, Some(length), Advice::DontNeed)?)
}
