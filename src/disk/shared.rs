//! Shared file: an open file that many threads use at the same time.

use std::fmt;
use std::io;
use std::ops::Range;

use super::Disk;

/// A disk whose files can be shared.
pub trait SharedDisk: Disk + Clone + Send + 'static {
    /// Converts an open file into one that many threads can use.
    fn share(&self, file: Self::File) -> Box<dyn SharedFile>;
}

/// An open file that many threads use at the same time. Durability is as for [`Disk`].
pub trait SharedFile: fmt::Debug + Send + Sync {
    /// Fills `out` from `offset` on, if the system has these bytes in memory. Otherwise returns `false`, and the caller
    /// needs [`Self::read`], which may wait for the disk.
    fn try_read(&self, offset: u64, out: &mut [u8]) -> bool;

    /// Fills `out` from `offset` on.
    ///
    /// # Errors
    /// The file system's error; `UnexpectedEof` beyond the end.
    fn read(&self, offset: u64, out: &mut [u8]) -> io::Result<()>;

    /// Asks the operating system to start reading these bytes in the background.
    fn prefetch(&self, bytes: Range<u64>);

    /// As [`Disk::write_at`].
    fn write(&self, offset: u64, bytes: &[u8]) -> io::Result<()>;

    /// Deallocates these bytes, which then read as zeros. The file's length does not change.
    ///
    /// # Errors
    /// Not all file systems support holes.
    fn punch_hole(&self, bytes: Range<u64>) -> io::Result<()>;

    /// As [`Disk::free_bytes`].
    fn free_bytes(&self) -> io::Result<u64>;

    /// As [`Disk::set_len`].
    fn set_len(&self, len: u64) -> io::Result<()>;

    /// As [`Disk::sync`].
    fn sync(&self) -> io::Result<()>;
}

#[cfg(test)]
mod tests {
    use std::io::ErrorKind;

    use super::SharedDisk;
    use crate::disk::{RealDisk, SimulatedDisk};

    fn check(mut disk: impl SharedDisk) {
        let file = disk.create("pages").unwrap();
        let file = disk.share(file);
        let mut out = [1; 4096];
        file.write(4096, &[7; 8192]).unwrap();
        // Where the system cannot tell, this is `false`.
        if file.try_read(8192, &mut out) {
            assert_eq!(out, [7; 4096]);
        }
        assert!(!file.try_read(10_000, &mut out), "half of it is beyond the end");
        assert_eq!(file.read(10_000, &mut out).unwrap_err().kind(), ErrorKind::UnexpectedEof);
        if file.punch_hole(8192..1 << 20).is_ok() {
            assert!(disk.read_all("pages").unwrap() == [[0; 4096], [7; 4096], [0; 4096]].concat());
        }
        file.set_len(8192).unwrap();
        file.read(4096, &mut out).unwrap();
        assert_eq!((out, disk.list().unwrap()), ([7; 4096], vec![("pages".to_owned(), 8192)]));
    }

    #[test]
    fn a_real_and_a_simulated_file_behave_alike() {
        let place = tempfile::tempdir().unwrap();
        check(RealDisk::open(place.path()).unwrap());
        check(SimulatedDisk::new(1));
    }
}
