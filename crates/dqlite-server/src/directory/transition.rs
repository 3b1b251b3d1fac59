//! The lock that serialises the starts and stops of an embedded node across processes.

use std::fs::{File, TryLockError};
use std::io;
use std::path::{Path, PathBuf};

use super::LOCK;

/// Held while a node starts or stops, and while checking whether one runs. The library's lock is not enough: it is
/// taken too late to exclude a concurrent start, and released before the ports are.
pub struct TransitionLock {
    _lock: FileLock,
}

impl TransitionLock {
    pub fn path(data: &Path) -> PathBuf {
        data.join(dqlite_os::access::folder::LOCK)
    }

    /// `None` while another handle holds the lock. The file is not created, so a deleted directory gets no new cluster.
    pub fn try_take(data: &Path) -> io::Result<Option<Self>> {
        Ok(FileLock::try_take(&Self::path(data))?.map(|lock| Self { _lock: lock }))
    }

    /// Whether a node or a command has the library's lock.
    pub fn is_directory_in_use(&self, data: &Path) -> io::Result<bool> {
        match FileLock::try_take(&data.join(LOCK)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
            lock => Ok(lock?.is_none()),
        }
    }
}

struct FileLock(File);

impl FileLock {
    fn try_take(path: &Path) -> io::Result<Option<Self>> {
        // NFS locks only files that are open for writing.
        let file = File::options().read(true).write(true).open(path)?;
        match file.try_lock() {
            Ok(()) => Ok(Some(Self(file))),
            Err(TryLockError::WouldBlock) => Ok(None),
            Err(TryLockError::Error(error)) => Err(error),
        }
    }
}

impl Drop for FileLock {
    fn drop(&mut self) {
        // A child that is being spawned has a copy of the descriptor. If this fails, the last close unlocks.
        let _ = self.0.unlock();
    }
}
