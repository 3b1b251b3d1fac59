//! The `Disk` trait: one flat directory, positioned I/O, explicit syncs.
//!
//! Nothing is durable before the matching sync has returned: the bytes and the length of a file before
//! [`Disk::sync`], names (created, renamed, unlinked) before [`Disk::sync_dir`].

use std::io;

use rustix::io::Errno;

use crate::base::Resource;

/// Bytes that [`Disk::read_all`] requests at a time.
const READ_CHUNK_BYTES: usize = 64 << 10;

/// One directory. Names are plain file names without a slash.
pub trait Disk {
    /// An open file.
    type File;

    /// The regular files and their sizes, in no particular order. Names that are not UTF-8 are left out: this
    /// library creates none.
    fn list(&mut self) -> io::Result<Vec<(String, u64)>>;

    /// Creates a new empty file, readable and writable by its owner alone.
    ///
    /// # Errors
    /// `AlreadyExists`, or another error of the file system.
    fn create(&mut self, name: &str) -> io::Result<Self::File>;

    /// Opens an existing file, for reading and writing.
    ///
    /// # Errors
    /// `NotFound`, or another error of the file system.
    fn open(&mut self, name: &str) -> io::Result<Self::File>;

    /// Reads at most `buf.len()` bytes at `offset`; fewer only at the end of the file.
    fn read_at(&mut self, file: &Self::File, offset: u64, buf: &mut [u8]) -> io::Result<usize>;

    /// Drops what the system has cached of the file and regards as written, so that reads show the medium.
    fn drop_cached(&mut self, _file: &Self::File) {}

    /// Writes all of `bytes` at `offset`.
    ///
    /// # Errors
    /// The file system's error; an unknown part of the bytes may have been written then.
    fn write_at(&mut self, file: &mut Self::File, offset: u64, bytes: &[u8]) -> io::Result<()>;

    /// Truncates or extends (with zeros) the file.
    fn set_len(&mut self, file: &mut Self::File, len: u64) -> io::Result<()>;

    /// Free bytes for new content; `u64::MAX` where the file system does not report them. Writes may succeed even at
    /// zero, since some file systems reserve space for root.
    fn free_bytes(&mut self) -> io::Result<u64> {
        Ok(u64::MAX)
    }

    /// Waits until the space of deleted files is free.
    fn finish_deletions(&mut self) {}

    /// Reserves space so that the file has at least `len` bytes, zeros where nothing was written.
    ///
    /// # Errors
    /// The file system's error. The file may be longer then, and have taken all free space.
    fn preallocate(&mut self, file: &mut Self::File, len: u64) -> io::Result<()>;

    /// Makes the bytes and the length of the file durable.
    ///
    /// # Errors
    /// The file system's error. Bytes written since the last sync count as lost then, even if a later sync
    /// succeeds.
    fn sync(&mut self, file: &mut Self::File) -> io::Result<()>;

    /// Makes the names of the directory durable.
    fn sync_dir(&mut self) -> io::Result<()>;

    /// Renames a file; a file that had the new name before is deleted.
    fn rename(&mut self, from: &str, to: &str) -> io::Result<()>;

    /// Deletes a name.
    ///
    /// # Errors
    /// `NotFound`, or another error of the file system.
    fn unlink(&mut self, name: &str) -> io::Result<()>;

    /// The whole content of a file.
    fn read_all(&mut self, name: &str) -> io::Result<Vec<u8>> {
        let file = self.open(name)?;
        let mut content = Vec::new();
        let mut chunk = vec![0; READ_CHUNK_BYTES];
        loop {
            let len = self.read_at(&file, content.len() as u64, &mut chunk)?;
            let Some(read) = chunk.get(..len).filter(|read| !read.is_empty()) else {
                return Ok(content);
            };
            // A file can be larger than the free memory, and an infallible allocation would then abort the process.
            content.try_reserve(read.len()).map_err(|_| io::ErrorKind::OutOfMemory)?;
            content.extend_from_slice(read);
        }
    }
}

impl<D: Disk + ?Sized> Disk for &mut D {
    type File = D::File;

    fn list(&mut self) -> io::Result<Vec<(String, u64)>> {
        (**self).list()
    }

    fn create(&mut self, name: &str) -> io::Result<Self::File> {
        (**self).create(name)
    }

    fn open(&mut self, name: &str) -> io::Result<Self::File> {
        (**self).open(name)
    }

    fn read_at(&mut self, file: &Self::File, offset: u64, buf: &mut [u8]) -> io::Result<usize> {
        (**self).read_at(file, offset, buf)
    }

    fn drop_cached(&mut self, file: &Self::File) {
        (**self).drop_cached(file);
    }

    fn write_at(&mut self, file: &mut Self::File, offset: u64, bytes: &[u8]) -> io::Result<()> {
        (**self).write_at(file, offset, bytes)
    }

    fn set_len(&mut self, file: &mut Self::File, len: u64) -> io::Result<()> {
        (**self).set_len(file, len)
    }

    fn free_bytes(&mut self) -> io::Result<u64> {
        (**self).free_bytes()
    }

    fn finish_deletions(&mut self) {
        (**self).finish_deletions();
    }

    fn preallocate(&mut self, file: &mut Self::File, len: u64) -> io::Result<()> {
        (**self).preallocate(file, len)
    }

    fn sync(&mut self, file: &mut Self::File) -> io::Result<()> {
        (**self).sync(file)
    }

    fn sync_dir(&mut self) -> io::Result<()> {
        (**self).sync_dir()
    }

    fn rename(&mut self, from: &str, to: &str) -> io::Result<()> {
        (**self).rename(from, to)
    }

    fn unlink(&mut self, name: &str) -> io::Result<()> {
        (**self).unlink(name)
    }
}

/// Whether an error means that the disk is full, so that a retry may succeed later. A lack of file descriptors counts
/// too: clients can use up a process's descriptors, and nothing is written when a file is not opened.
pub fn is_no_space(error: &io::Error) -> bool {
    lacking_resource(error).is_some()
}

/// Whether an error means that the disk or the quota is full.
pub fn is_full(error: &io::Error) -> bool {
    lacking_resource(error) == Some(Resource::DiskSpace)
}

/// The resource that has run out, if [`is_no_space`] holds for the error.
pub fn lacking_resource(error: &io::Error) -> Option<Resource> {
    if matches!(Errno::from_io_error(error), Some(Errno::MFILE | Errno::NFILE)) {
        return Some(Resource::FileDescriptors);
    }
    let no_space = matches!(
        error.kind(),
        io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded | io::ErrorKind::WriteZero
    );
    no_space.then_some(Resource::DiskSpace)
}

/// A directory that can contain subdirectories. [`Disk::rename`] and [`Disk::sync_dir`] also apply to their names.
pub trait Folders: Disk + Sized {
    /// The names of the subdirectories that `is_wanted` accepts.
    fn folders(&mut self, is_wanted: fn(&str) -> bool) -> io::Result<Vec<String>>;

    /// Creates an empty subdirectory that only its owner can use.
    fn create_folder(&mut self, name: &str) -> io::Result<()>;

    /// Opens a subdirectory, without following a symbolic link.
    fn open_folder(&mut self, name: &str) -> io::Result<Self>;

    /// Deletes an empty subdirectory.
    fn remove_folder(&mut self, name: &str) -> io::Result<()>;

    /// Creates a hard link to a file in `folder`, under the same name. Not all file systems support that.
    fn link(&mut self, name: &str, folder: &mut Self) -> io::Result<()>;
}
