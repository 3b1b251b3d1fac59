//! Deferred file: a shared file that a full disk could not create yet. It is empty until a write finds space.

use std::ops::Range;
use std::sync::{Mutex, OnceLock};
use std::{fmt, io};

use super::seam::is_full;
use super::{SharedDisk, SharedFile};
use crate::base::lock;

/// Opens or creates a file that many threads can share. A full XFS cannot create files. In that case the first write
/// that finds disk space creates it.
pub fn open_or_create<D: SharedDisk>(disk: &mut D, name: &'static str) -> io::Result<Box<dyn SharedFile>> {
    let file = match disk.open(name) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => disk.create(name),
        opened => opened,
    };
    match file {
        Err(error) if is_full(&error) => {
            Ok(Box::new(Deferred { disk: Mutex::new(disk.clone()), name, file: OnceLock::new() }))
        }
        file => Ok(disk.share(file?)),
    }
}

struct Deferred<D> {
    disk: Mutex<D>,
    name: &'static str,
    file: OnceLock<Box<dyn SharedFile>>,
}

impl<D: SharedDisk> Deferred<D> {
    fn created(&self) -> io::Result<&dyn SharedFile> {
        let mut disk = lock(&self.disk);
        if let Some(file) = self.file.get() {
            return Ok(&**file);
        }
        let file = disk.create(self.name)?;
        Ok(&**self.file.get_or_init(|| disk.share(file)))
    }
}

impl<D> fmt::Debug for Deferred<D> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Deferred").field(&self.name).field(&self.file).finish()
    }
}

impl<D: SharedDisk> SharedFile for Deferred<D> {
    fn try_read(&self, offset: u64, out: &mut [u8]) -> bool {
        self.file.get().is_some_and(|file| file.try_read(offset, out))
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> io::Result<()> {
        self.file.get().ok_or(io::ErrorKind::UnexpectedEof)?.read(offset, out)
    }

    fn prefetch(&self, bytes: Range<u64>) {
        if let Some(file) = self.file.get() {
            file.prefetch(bytes);
        }
    }

    fn write(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        self.created()?.write(offset, bytes)
    }

    fn punch_hole(&self, bytes: Range<u64>) -> io::Result<()> {
        self.file.get().map_or(Ok(()), |file| file.punch_hole(bytes))
    }

    fn free_bytes(&self) -> io::Result<u64> {
        lock(&self.disk).free_bytes()
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        self.created()?.set_len(len)
    }

    fn sync(&self) -> io::Result<()> {
        let Some(file) = self.file.get() else { return Ok(()) };
        file.sync()?;
        // The caller synced the directory before this file was created, so a crash could still lose its name.
        let mut disk = lock(&self.disk).clone();
        disk.sync_dir()
    }
}

#[cfg(test)]
mod tests {
    use std::sync::{Mutex, OnceLock};

    use super::Deferred;
    use crate::disk::simulated::Survival;
    use crate::disk::{Disk, SharedFile, SimulatedDisk};

    #[test]
    fn the_first_write_creates_the_file_and_a_sync_makes_its_name_durable() {
        let mut disk = SimulatedDisk::new(1);
        let file = Deferred { disk: Mutex::new(disk.clone()), name: "late", file: OnceLock::new() };
        file.sync().unwrap();
        assert!(file.read(0, &mut [0]).is_err() && disk.list().unwrap().is_empty());
        file.write(0, b"ab").unwrap();
        file.write(2, b"c").unwrap();
        file.sync().unwrap();
        disk.crash(Survival::Nothing);
        assert_eq!(disk.read_all("late").unwrap(), b"abc");
    }
}
