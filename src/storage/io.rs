//! The writer's disk operations. They are counted, and each failure is classified as a full disk or as permanent.

use std::fmt;
use std::io::{self, Read};

use crate::base::{Resource, SnapshotFailure};
use crate::disk::{Disk, lacking_resource};

/// The reason why data was not stored.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum StorageError {
    /// The disk is full: the operation had no effect, and a retry may succeed later.
    NoSpace {
        lacks: Resource,
        /// The operation, and the error of the system.
        text: String,
    },
    /// The request does not fit the log on disk; nothing was changed.
    Refused {
        /// The expected and the found value.
        text: String,
    },
    /// A write or a sync failed: the content of the disk is unknown. The writer returns this from now on.
    Failed {
        /// The first failed operation, and the error of the system.
        text: String,
    },
}

impl fmt::Display for StorageError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NoSpace { text, .. } | Self::Refused { text } | Self::Failed { text } => f.write_str(text),
        }
    }
}

impl std::error::Error for StorageError {}

impl StorageError {
    /// Whether the disk or a quota is full.
    pub fn lacks_space(&self) -> bool {
        matches!(self, Self::NoSpace { lacks: Resource::DiskSpace, .. })
    }
}

impl From<StorageError> for SnapshotFailure {
    fn from(error: StorageError) -> Self {
        Self { text: error.to_string(), lacks_space: error.lacks_space() }
    }
}

/// Reads a file from its beginning on.
pub(super) struct FileReader<D: Disk> {
    disk: D,
    file: D::File,
    at: u64,
}

impl<D: Disk> FileReader<D> {
    pub fn new(disk: D, file: D::File) -> Self {
        Self { disk, file, at: 0 }
    }
}

impl<D: Disk> Read for FileReader<D> {
    fn read(&mut self, buf: &mut [u8]) -> io::Result<usize> {
        let len = self.disk.read_at(&self.file, self.at, buf)?;
        self.at = self.at.saturating_add(len as u64);
        Ok(len)
    }
}

/// A disk with the writer's failure policy: after a failure other than a full disk every operation fails.
#[derive(Debug)]
pub(super) struct Io<D> {
    disk: D,
    failed: Option<String>,
    names_changed: bool,
    pub bytes_written: u64,
    pub syncs: u64,
}

impl<D: Disk> Io<D> {
    pub fn new(disk: D) -> Self {
        Self { disk, failed: None, names_changed: false, bytes_written: 0, syncs: 0 }
    }

    pub fn check(&self) -> Result<(), StorageError> {
        self.failed.as_ref().map_or(Ok(()), |text| Err(StorageError::Failed { text: text.clone() }))
    }

    /// Fails permanently, because the caller found the log in an impossible state.
    pub fn fail(&mut self, text: String) -> StorageError {
        let text = self.failed.get_or_insert(text).clone();
        StorageError::Failed { text }
    }

    fn classify<T>(&mut self, done: io::Result<T>, what: impl FnOnce() -> String) -> Result<T, StorageError> {
        done.map_err(|error| {
            let text = format!("{}: {error}", what());
            match lacking_resource(&error) {
                Some(lacks) => StorageError::NoSpace { lacks, text },
                None => self.fail(text),
            }
        })
    }

    /// A new empty file; a left-over of that name is replaced.
    pub fn create(&mut self, name: &str) -> Result<D::File, StorageError> {
        self.check()?;
        self.names_changed = true;
        let mut done = self.disk.create(name);
        if done.as_ref().is_err_and(|error| error.kind() == io::ErrorKind::AlreadyExists) {
            done = self.disk.unlink(name).and_then(|()| self.disk.create(name));
        }
        self.classify(done, || format!("create {name}"))
    }

    pub fn list(&mut self) -> Result<Vec<(String, u64)>, StorageError> {
        self.check()?;
        let done = self.disk.list();
        self.classify(done, || "list the data directory".to_owned())
    }

    pub fn read_all(&mut self, name: &str) -> Result<Vec<u8>, StorageError> {
        self.check()?;
        let done = self.disk.read_all(name);
        self.classify(done, || format!("read {name}"))
    }

    pub fn write_at(
        &mut self,
        name: &str,
        file: &mut D::File,
        at: u64,
        bytes: &[u8],
    ) -> Result<(), StorageError> {
        self.check()?;
        let done = self.disk.write_at(file, at, bytes);
        self.bytes_written += bytes.len() as u64;
        self.classify(done, || format!("write {} bytes at {at} of {name}", bytes.len()))
    }

    pub fn set_len(&mut self, name: &str, file: &mut D::File, len: u64) -> Result<(), StorageError> {
        self.check()?;
        let done = self.disk.set_len(file, len);
        self.classify(done, || format!("truncate {name} to {len} bytes"))
    }

    /// Extends a file from `from` to `len` bytes by preallocation. On a full disk it keeps its old length.
    pub fn preallocate(
        &mut self,
        name: &str,
        file: &mut D::File,
        from: u64,
        len: u64,
    ) -> Result<(), StorageError> {
        self.check()?;
        let done = self.disk.preallocate(file, len);
        // C's text comes first: programs know it.
        let done =
            self.classify(done, || format!("not enough space to allocate {len} bytes: reserve {name}"));
        if matches!(done, Err(StorageError::NoSpace { .. })) {
            // ext4 keeps the blocks that it allocated before the disk was full. Release them, or no other write would
            // succeed, not even that of a term.
            match self.set_len(name, file, from) {
                Err(failed @ StorageError::Failed { .. }) => return Err(failed),
                // Space that is not released now is released with the file.
                Ok(()) | Err(StorageError::NoSpace { .. } | StorageError::Refused { .. }) => {}
            }
        }
        done
    }

    /// Free bytes on the disk, as far as known.
    pub fn free_bytes(&mut self) -> u64 {
        self.disk.free_bytes().unwrap_or(u64::MAX)
    }

    /// Any failure of this sync is permanent: what was written before it may be lost while reads still show it.
    pub fn sync(&mut self, name: &str, file: &mut D::File) -> Result<(), StorageError> {
        self.check()?;
        self.syncs += 1;
        let done = self.disk.sync(file);
        done.map_err(|error| self.fail(format!("sync {name}: {error}")))
    }

    /// Syncs changes that the caller throws away if this fails, so that nothing relies on them. A full disk is then no
    /// permanent failure: some file systems, such as NFS, report it only here.
    pub fn sync_disposable(&mut self, name: &str, file: &mut D::File) -> Result<(), StorageError> {
        self.check()?;
        self.syncs += 1;
        let done = self.disk.sync(file);
        self.classify(done, || format!("sync {name}"))
    }

    pub fn sync_dir(&mut self) -> Result<(), StorageError> {
        self.check()?;
        self.syncs += 1;
        let done = self.disk.sync_dir();
        self.names_changed = false;
        done.map_err(|error| self.fail(format!("sync the data directory: {error}")))
    }

    /// Makes the names durable, if any was changed since the last time.
    pub fn sync_changed_names(&mut self) -> Result<(), StorageError> {
        if self.names_changed { self.sync_dir() } else { self.check() }
    }

    pub fn rename(&mut self, from: &str, to: &str) -> Result<(), StorageError> {
        self.check()?;
        self.names_changed = true;
        let done = self.disk.rename(from, to);
        self.classify(done, || format!("rename {from} to {to}"))
    }

    /// Deletes a name; it is not an error if it is already gone.
    pub fn unlink(&mut self, name: &str) -> Result<(), StorageError> {
        self.check()?;
        self.names_changed = true;
        match self.disk.unlink(name) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            done => self.classify(done, || format!("delete {name}")),
        }
    }

    /// Writes a whole file under a temporary name, durably; deletes it again on a failure.
    pub fn write_temporary(&mut self, name: &str, bytes: &[u8]) -> Result<(), StorageError> {
        let mut file = self.create(name)?;
        let written = self.write_at(name, &mut file, 0, bytes);
        // Sync before any rename. Otherwise a crash can leave the final name with old or no bytes.
        written.and_then(|()| self.sync_disposable(name, &mut file)).inspect_err(|_| self.discard(name))
    }

    /// Deletes a temporary file that is not needed; the next start deletes it if this does not.
    pub fn discard(&mut self, name: &str) {
        if self.failed.is_none() {
            let _ = self.disk.unlink(name);
        }
    }

    /// The disk itself, for callers that classify failures themselves.
    pub fn disk(&mut self) -> &mut D {
        &mut self.disk
    }
}
