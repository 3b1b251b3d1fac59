//! The fallback to a compressed snapshot, for a node that has compression off and too little disk space.
//!
//! An uncompressed snapshot that merely fits is a trap: it is deleted only after the next one is complete, and without
//! space for that one the log fills the disk.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use super::{FinishedSnapshot, PageSource, PayloadReader, SnapshotHeader, StorageError, write_snapshot};
use crate::base::Resource;
use crate::base::limits::SEGMENT_BYTES;
use crate::disk::Disk;
use crate::format::names::FileName;

/// Decides for each snapshot of a node whether it is compressed. Clones share their state.
#[derive(Clone, Debug)]
pub struct Compression {
    is_wanted: bool,
    /// An attempt since the last success ran out of space, which under a quota still seems free. Pages can be read
    /// only once, so it is the next snapshot that falls back.
    was_refused: Arc<AtomicBool>,
}

impl Compression {
    /// `is_wanted` is the node's setting.
    pub fn new(is_wanted: bool) -> Self {
        Self { is_wanted, was_refused: Arc::default() }
    }

    /// Calls [`write_snapshot`], with compression also if disk space is short.
    ///
    /// # Errors
    /// As [`StorageError`] says; the temporary files are gone then.
    pub fn write_snapshot<D: Disk, S: PageSource>(
        &self,
        disk: &mut D,
        header: &SnapshotHeader,
        databases: &[S],
    ) -> Result<FinishedSnapshot, StorageError> {
        let len = PayloadReader::new(databases).len();
        self.store(disk, header, len, |disk, compress| write_snapshot(disk, header, databases, compress))
    }

    /// Whether an attempt has run out of space, although compression is off. The next one then falls back.
    pub fn must_fall_back(&self) -> bool {
        !self.is_wanted && self.was_refused.load(Ordering::Relaxed)
    }

    /// Calls `write`, and tells it whether to compress a snapshot of `len` bytes.
    pub(super) fn store<D: Disk, T>(
        &self,
        disk: &mut D,
        header: &SnapshotHeader,
        len: u64,
        write: impl FnOnce(&mut D, bool) -> Result<T, StorageError>,
    ) -> Result<T, StorageError> {
        let falls_back = self.must_fall_back() || (!self.is_wanted && !fits_uncompressed(disk, len));
        let written = write(disk, self.is_wanted || falls_back);
        let is_refused = matches!(written, Err(StorageError::NoSpace { lacks: Resource::DiskSpace, .. }));
        if is_refused || written.is_ok() {
            self.was_refused.store(is_refused, Ordering::Relaxed);
        }
        if falls_back && written.is_ok() {
            report(header);
        }
        written
    }
}

/// Whether an uncompressed snapshot of `len` bytes fits, and leaves space for its successor.
fn fits_uncompressed<D: Disk>(disk: &mut D, len: u64) -> bool {
    if fits_now(disk, len) {
        return true;
    }
    disk.finish_deletions();
    fits_now(disk, len)
}

fn fits_now<D: Disk>(disk: &mut D, len: u64) -> bool {
    // The log may reserve two segments meanwhile.
    let needed = len.saturating_mul(2).saturating_add(len.min(2 * SEGMENT_BYTES));
    let free = disk.free_bytes().unwrap_or(u64::MAX);
    free >= needed
        || (free >= len && disk.list().is_ok_and(|listing| needed - free <= replaced_bytes(&listing)))
}

/// The size of the files whose space can be used again after a new snapshot: the earlier ones, and the log.
fn replaced_bytes(listing: &[(String, u64)]) -> u64 {
    let is_replaced = |name: &str| {
        matches!(FileName::parse(name), FileName::SnapshotData(_) | FileName::Closed(..) | FileName::Open(_))
    };
    listing.iter().filter(|(name, _)| is_replaced(name)).map(|(_, size)| *size).fold(0, u64::saturating_add)
}

fn report(header: &SnapshotHeader) {
    log::warn!(
        "disk space is short: the snapshot at {} is compressed, which a cowsql or C library without LZ4 cannot read",
        header.meta.index
    );
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::disk::real::{Deletions, RealDisk};

    #[test]
    fn space_is_short_only_after_deleted_files_are_freed() {
        static HAS_WAITED: AtomicBool = AtomicBool::new(false);
        let place = tempfile::tempdir().unwrap();
        let deletions = Deletions { close: drop, finish: || HAS_WAITED.store(true, Ordering::Relaxed) };
        let mut disk = RealDisk::open(place.path()).unwrap().deleting_by(deletions);
        for (len, is_short) in [(1, false), (u64::MAX / 4, true)] {
            assert_eq!(fits_uncompressed(&mut &mut disk, len), !is_short);
            assert_eq!(HAS_WAITED.load(Ordering::Relaxed), is_short);
        }
    }
}
