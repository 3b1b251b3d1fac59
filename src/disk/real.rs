//! Real disk: a directory of the operating system.
//!
//! All names are resolved from one open descriptor of the directory, so that a program which changes its
//! working directory, or moves the directory, does no harm. Every descriptor is closed on exec.

use std::fs::File;
use std::io;
use std::num::NonZeroU64;
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use rustix::fs::{AtFlags, FileType, Mode, OFlags, Timespec, Timestamps, UTIME_NOW};
use rustix::io::{Errno, retry_on_intr};

use super::pending::Pending;
use super::seam::{Disk, Folders, is_no_space};
use super::shared::{SharedDisk, SharedFile};
use crate::base::counters::DiskCounters;
use crate::platform;

/// A deleted file of at least this size is closed by a background thread. Closing frees its blocks: for a gigabyte that
/// takes as long as a hundred syncs.
const LARGE_BYTES: u64 = 1 << 20;

/// Zeros written per call where a file system cannot reserve space.
static ZEROS: [u8; 64 << 10] = [0; 64 << 10];

/// Closes large files that were deleted. Other threads may still read them.
#[derive(Clone, Copy, Debug)]
pub struct Deletions {
    pub close: fn(File),
    /// Waits until all files that were passed to `close` are closed.
    pub finish: fn(),
}

/// A real directory; clones share it.
#[derive(Clone, Debug)]
pub struct RealDisk {
    directory: Arc<File>,
    /// How existing files are opened.
    access: OFlags,
    meter: Option<Arc<DiskCounters>>,
    deletions: Option<Deletions>,
    pending: Arc<Pending>,
}

impl RealDisk {
    /// Opens the directory at `path`, which must exist.
    pub fn open(path: &Path) -> io::Result<Self> {
        let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::CLOEXEC;
        let directory = retry_on_intr(|| rustix::fs::open(path, flags, Mode::empty()))?;
        Ok(Self {
            directory: Arc::new(File::from(directory)),
            access: OFlags::RDWR,
            meter: None,
            deletions: None,
            pending: Arc::default(),
        })
    }

    /// The ID of the longest-running operation on this directory, if any.
    pub fn oldest_operation(&self) -> Option<u64> {
        self.pending.oldest()
    }

    /// A function that measures the file system. It does not keep the directory open.
    pub fn capacity_probe(&self) -> impl Fn() -> Option<platform::Capacity> + use<> {
        let directory = Arc::downgrade(&self.directory);
        move || platform::capacity(&*directory.upgrade()?)
    }

    /// A function that returns this directory while it is open. It does not keep the directory open.
    pub fn downgrade(&self) -> impl Fn() -> Option<Self> + use<> {
        let directory = Arc::downgrade(&self.directory);
        let access = self.access;
        move || {
            let directory = directory.upgrade()?;
            Some(Self { directory, access, meter: None, deletions: None, pending: Arc::default() })
        }
    }

    /// A function that makes the disk complete a write: it updates the directory's timestamps and syncs them. That needs
    /// no file and no disk space. It does not keep the directory open.
    pub fn write_probe(&self) -> impl Fn() -> io::Result<()> + use<> {
        let directory = Arc::downgrade(&self.directory);
        move || {
            let Some(shared) = directory.upgrade() else { return Ok(()) };
            // A failed sync is reported once for each descriptor, and the log writer must not miss it.
            let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::CLOEXEC;
            let own = File::from(retry_on_intr(|| rustix::fs::openat(&*shared, ".", flags, Mode::empty()))?);
            let now = Timespec { tv_sec: 0, tv_nsec: UTIME_NOW };
            let touched =
                rustix::fs::futimens(&own, &Timestamps { last_access: now, last_modification: now });
            platform::sync_all(&own).and(touched.map_err(io::Error::from))
        }
    }

    /// The same directory; writes and syncs through this value are counted in `meter`.
    pub fn metered(&self, meter: &Arc<DiskCounters>) -> Self {
        Self { meter: Some(Arc::clone(meter)), ..self.clone() }
    }

    /// The same directory; its files are opened only for reading, so it may be on a read-only file system.
    #[must_use]
    pub fn read_only(self) -> Self {
        Self { access: OFlags::RDONLY, ..self }
    }

    /// The same directory; large files that are deleted through this value go to `deletions`, still open.
    #[must_use]
    pub fn deleting_by(self, deletions: Deletions) -> Self {
        Self { deletions: Some(deletions), ..self }
    }

    /// Opens a file that is about to be deleted, if it is large. Returns it with the function that closes it in the
    /// background.
    fn hold(&self, name: &str) -> Option<(fn(File), File)> {
        let close = self.deletions?.close;
        let file = self.open_with(name, OFlags::RDONLY | OFlags::NONBLOCK).ok()?;
        let is_large = file.metadata().is_ok_and(|found| found.is_file() && found.len() >= LARGE_BYTES);
        is_large.then_some((close, file))
    }

    /// Runs `write`. If the disk is full, waits until all deleted files are closed, which frees their space, and
    /// retries once.
    fn retry_after_deletions(&self, write: impl Fn() -> io::Result<()>) -> io::Result<()> {
        let write = || self.pending.run(&write);
        match (write(), self.deletions) {
            (Err(error), Some(deletions)) if is_no_space(&error) => {
                (deletions.finish)();
                write()
            }
            (done, _) => done,
        }
    }

    fn write(&self, file: &File, offset: u64, bytes: &[u8]) -> io::Result<()> {
        if let Some(meter) = &self.meter {
            meter.bytes.add(bytes.len() as u64);
        }
        self.retry_after_deletions(|| file.write_all_at(bytes, offset))
    }

    fn timed(&self, sync: impl FnOnce() -> io::Result<()>) -> io::Result<()> {
        let Some(meter) = &self.meter else { return sync() };
        let began = (meter.now_ns)();
        let done = sync();
        meter.syncs.record(Duration::from_nanos((meter.now_ns)().saturating_sub(began)));
        done
    }

    fn files(&self) -> io::Result<Vec<(String, u64)>> {
        let mut files = Vec::new();
        for item in rustix::fs::Dir::read_from(&*self.directory)? {
            let item = item?;
            let Ok(name) = item.file_name().to_str() else { continue };
            let stat = match rustix::fs::statat(&*self.directory, name, AtFlags::empty()) {
                Ok(stat) => stat,
                // Deleted since it was listed, or a broken link.
                Err(Errno::NOENT) => continue,
                Err(error) => return Err(error.into()),
            };
            if FileType::from_raw_mode(stat.st_mode) == FileType::RegularFile {
                files.push((name.to_owned(), u64::try_from(stat.st_size).unwrap_or(0)));
            }
        }
        // Each file system has its own order, which messages would repeat.
        files.sort_unstable();
        Ok(files)
    }

    fn open_with(&self, name: &str, flags: OFlags) -> io::Result<File> {
        let mode = Mode::RUSR | Mode::WUSR;
        let flags = flags | OFlags::CLOEXEC;
        let file =
            self.pending.run(|| retry_on_intr(|| rustix::fs::openat(&*self.directory, name, flags, mode)))?;
        Ok(File::from(file))
    }
}

impl Disk for RealDisk {
    type File = File;

    fn list(&mut self) -> io::Result<Vec<(String, u64)>> {
        self.pending.run(|| self.files())
    }

    fn create(&mut self, name: &str) -> io::Result<File> {
        self.open_with(name, OFlags::RDWR | OFlags::CREATE | OFlags::EXCL)
    }

    fn open(&mut self, name: &str) -> io::Result<File> {
        self.open_with(name, self.access)
    }

    fn read_at(&mut self, file: &File, offset: u64, buf: &mut [u8]) -> io::Result<usize> {
        let mut done = 0;
        while let Some(rest) = buf.get_mut(done..).filter(|rest| !rest.is_empty()) {
            match self.pending.run(|| file.read_at(rest, offset.saturating_add(done as u64))) {
                Ok(0) => break,
                Ok(len) => done += len,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }
        Ok(done)
    }

    fn drop_cached(&mut self, file: &File) {
        platform::drop_cached(file);
    }

    fn write_at(&mut self, file: &mut File, offset: u64, bytes: &[u8]) -> io::Result<()> {
        self.write(file, offset, bytes)
    }

    fn set_len(&mut self, file: &mut File, len: u64) -> io::Result<()> {
        self.pending.run(|| file.set_len(len))
    }

    fn free_bytes(&mut self) -> io::Result<u64> {
        self.pending.run(|| platform::free_space(&self.directory))
    }

    fn finish_deletions(&mut self) {
        if let Some(deletions) = self.deletions {
            (deletions.finish)();
        }
    }

    fn preallocate(&mut self, file: &mut File, len: u64) -> io::Result<()> {
        self.retry_after_deletions(|| match retry_on_intr(|| platform::preallocate(file, len)) {
            Ok(()) => Ok(()),
            Err(error) if platform::is_unavailable(error) => extend_with_zeros(file, len),
            Err(error) => Err(error.into()),
        })
    }

    fn sync(&mut self, file: &mut File) -> io::Result<()> {
        self.pending.run(|| self.timed(|| platform::sync_data(file)))
    }

    fn sync_dir(&mut self) -> io::Result<()> {
        self.pending.run(|| self.timed(|| platform::sync_all(&self.directory)))
    }

    fn rename(&mut self, from: &str, to: &str) -> io::Result<()> {
        Ok(self.pending.run(|| rustix::fs::renameat(&*self.directory, from, &*self.directory, to))?)
    }

    fn unlink(&mut self, name: &str) -> io::Result<()> {
        let held = self.hold(name);
        self.pending.run(|| rustix::fs::unlinkat(&*self.directory, name, AtFlags::empty()))?;
        if let Some((close, file)) = held {
            close(file);
        }
        Ok(())
    }
}

impl Folders for RealDisk {
    fn folders(&mut self, is_wanted: fn(&str) -> bool) -> io::Result<Vec<String>> {
        let is_folder = |name: &str| {
            let stat = rustix::fs::statat(&*self.directory, name, AtFlags::SYMLINK_NOFOLLOW);
            stat.is_ok_and(|stat| FileType::from_raw_mode(stat.st_mode) == FileType::Directory)
        };
        self.pending.run(|| {
            let mut names = Vec::new();
            for item in rustix::fs::Dir::read_from(&*self.directory)? {
                if let Ok(name) = item?.file_name().to_str()
                    && is_wanted(name)
                    && is_folder(name)
                {
                    names.push(name.to_owned());
                }
            }
            Ok(names)
        })
    }

    fn create_folder(&mut self, name: &str) -> io::Result<()> {
        Ok(self.pending.run(|| rustix::fs::mkdirat(&*self.directory, name, Mode::RWXU))?)
    }

    fn open_folder(&mut self, name: &str) -> io::Result<Self> {
        let folder = self.open_with(name, OFlags::RDONLY | OFlags::DIRECTORY | OFlags::NOFOLLOW)?;
        Ok(Self { directory: Arc::new(folder), ..self.clone() })
    }

    fn remove_folder(&mut self, name: &str) -> io::Result<()> {
        Ok(self.pending.run(|| rustix::fs::unlinkat(&*self.directory, name, AtFlags::REMOVEDIR))?)
    }

    fn link(&mut self, name: &str, folder: &mut Self) -> io::Result<()> {
        let link =
            || rustix::fs::linkat(&*self.directory, name, &*folder.directory, name, AtFlags::SYMLINK_FOLLOW);
        Ok(self.pending.run(link)?)
    }
}

#[derive(Debug)]
struct Shared {
    disk: RealDisk,
    file: File,
}

impl SharedDisk for RealDisk {
    fn share(&self, file: File) -> Box<dyn SharedFile> {
        Box::new(Shared { disk: self.clone(), file })
    }
}

impl SharedFile for Shared {
    fn try_read(&self, offset: u64, out: &mut [u8]) -> bool {
        platform::read_cached(&self.file, offset, out) == Some(true)
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> io::Result<()> {
        self.disk.pending.run(|| self.file.read_exact_at(out, offset))
    }

    fn prefetch(&self, bytes: Range<u64>) {
        if let Some(len) = NonZeroU64::new(bytes.end - bytes.start) {
            // This is only a hint. The read itself will report any error.
            let _ = platform::prefetch(&self.file, bytes.start, len);
        }
    }

    fn write(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        self.disk.write(&self.file, offset, bytes)
    }

    fn punch_hole(&self, bytes: Range<u64>) -> io::Result<()> {
        Ok(self.disk.pending.run(|| retry_on_intr(|| platform::punch_hole(&self.file, &bytes)))?)
    }

    fn free_bytes(&self) -> io::Result<u64> {
        self.disk.clone().free_bytes()
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        self.disk.pending.run(|| self.file.set_len(len))
    }

    fn sync(&self) -> io::Result<()> {
        // Not tracked as a pending operation, since it may take minutes on a healthy disk. Writers that wait for it
        // have their own deadline.
        self.disk.timed(|| platform::sync_data(&self.file))
    }
}

/// Preallocates by writing zeros, for file systems that have no other way.
fn extend_with_zeros(file: &File, len: u64) -> io::Result<()> {
    let mut end = file.metadata()?.len();
    while end < len {
        let step = usize::try_from(len - end).unwrap_or(ZEROS.len()).min(ZEROS.len());
        file.write_all_at(ZEROS.get(..step).unwrap_or(&ZEROS), end)?;
        end += step as u64;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;
    use std::sync::Mutex;
    use std::sync::atomic::{AtomicBool, Ordering};

    use super::*;

    #[test]
    fn a_file_is_created_written_renamed_and_read_back() {
        let place = tempfile::tempdir().unwrap();
        let mut disk = RealDisk::open(place.path()).unwrap();
        let mut file = disk.create("open-1").unwrap();
        assert_eq!(disk.create("open-1").unwrap_err().kind(), io::ErrorKind::AlreadyExists);
        disk.preallocate(&mut file, 8192).unwrap();
        disk.write_at(&mut file, 8, b"hello").unwrap();
        disk.set_len(&mut file, 13).unwrap();
        disk.sync(&mut file).unwrap();
        disk.rename("open-1", "1-1").unwrap();
        disk.sync_dir().unwrap();
        assert_eq!(disk.list().unwrap(), [("1-1".to_owned(), 13)]);
        assert_eq!(disk.read_all("1-1").unwrap(), b"\0\0\0\0\0\0\0\0hello");
        disk.unlink("1-1").unwrap();
        assert_eq!(disk.open("1-1").unwrap_err().kind(), io::ErrorKind::NotFound);
    }

    #[test]
    fn files_are_for_their_owner_alone_and_closed_on_exec() {
        let place = tempfile::tempdir().unwrap();
        let mut disk = RealDisk::open(place.path()).unwrap();
        let file = disk.create("metadata1").unwrap();
        assert_eq!(file.metadata().unwrap().permissions().mode() & 0o177, 0);
        for descriptor in [&file, &*disk.directory] {
            let flags = rustix::io::fcntl_getfd(descriptor).unwrap();
            assert!(flags.contains(rustix::io::FdFlags::CLOEXEC));
        }
    }

    #[test]
    fn files_are_listed_by_name() {
        let place = tempfile::tempdir().unwrap();
        let mut disk = RealDisk::open(place.path()).unwrap();
        for number in 0..20 {
            disk.create(&format!("{:02}", number * 7 % 20)).unwrap();
        }
        assert_eq!(disk.list().unwrap(), Vec::from_iter((0..20).map(|number| (format!("{number:02}"), 0))));
    }

    #[test]
    fn a_large_file_that_is_deleted_is_closed_by_somebody_else_and_whole_till_then() {
        static DELETED: Mutex<Vec<File>> = Mutex::new(Vec::new());
        let place = tempfile::tempdir().unwrap();
        let open = RealDisk::open(place.path()).unwrap();
        let close = |file| DELETED.lock().unwrap().push(file);
        let mut disk = open.deleting_by(Deletions { close, finish: || () });
        for (name, len) in [("small", LARGE_BYTES - 1), ("large", LARGE_BYTES)] {
            let mut file = disk.create(name).unwrap();
            disk.preallocate(&mut file, len).unwrap();
        }
        disk.unlink("small").unwrap();
        assert!(DELETED.lock().unwrap().is_empty());
        disk.unlink("large").unwrap();
        assert_eq!(disk.unlink("large").unwrap_err().kind(), io::ErrorKind::NotFound);
        assert_eq!(disk.list().unwrap(), []);
        let file = DELETED.lock().unwrap().pop().unwrap();
        assert_eq!(file.metadata().unwrap().len(), LARGE_BYTES);
    }

    #[test]
    fn what_finds_no_room_is_written_once_deleted_files_are_closed() {
        static ROOM: AtomicBool = AtomicBool::new(false);
        let place = tempfile::tempdir().unwrap();
        let finish = || ROOM.store(true, Ordering::Relaxed);
        let disk = RealDisk::open(place.path()).unwrap().deleting_by(Deletions { close: drop, finish });
        let write = || if ROOM.load(Ordering::Relaxed) { Ok(()) } else { Err(Errno::NOSPC.into()) };
        disk.retry_after_deletions(write).unwrap();
        assert!(
            disk.retry_after_deletions(|| Err(Errno::NOSPC.into())).is_err_and(|error| is_no_space(&error))
        );
    }

    #[test]
    fn sub_directories_are_not_listed() {
        let place = tempfile::tempdir().unwrap();
        std::fs::create_dir(place.path().join("open-1")).unwrap();
        std::fs::write(place.path().join("a"), b"xyz").unwrap();
        assert_eq!(RealDisk::open(place.path()).unwrap().list().unwrap(), [("a".to_owned(), 3)]);
    }

    #[test]
    fn space_is_taken_by_writing_where_it_cannot_be_reserved() {
        let place = tempfile::tempdir().unwrap();
        let mut disk = RealDisk::open(place.path()).unwrap();
        let mut file = disk.create("x").unwrap();
        disk.write_at(&mut file, 0, b"abc").unwrap();
        extend_with_zeros(&file, 100_000).unwrap();
        let content = disk.read_all("x").unwrap();
        assert_eq!(content.len(), 100_000);
        assert_eq!(content[..4], *b"abc\0");
    }
}
