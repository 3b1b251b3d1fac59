//! The fallback to a compressed snapshot, for a node that has compression off and too little disk space.
//!
//! An uncompressed snapshot that merely fits is a trap: it is deleted only after the next one is complete, and without
//! space for that one the log fills the disk.

use super::{FinishedSnapshot, PageSource, PayloadReader, SnapshotHeader, StorageError, write_snapshot};
use crate::base::Resource;
use crate::base::limits::SEGMENT_BYTES;
use crate::disk::Disk;
use crate::format::names::FileName;

/// Like [`write_snapshot`], but compresses even without `compress` if disk space is short.
///
/// # Errors
/// As [`StorageError`] says; the temporary files are gone then.
pub fn write_fitting_snapshot<D: Disk, S: PageSource>(
    disk: &mut D,
    header: &SnapshotHeader,
    databases: &[S],
    compress: bool,
) -> Result<FinishedSnapshot, StorageError> {
    if compress {
        return write_snapshot(disk, header, databases, true);
    }
    if fits_uncompressed(disk, PayloadReader::new(databases).len()) {
        match write_snapshot(disk, header, databases, false) {
            // A quota does not show in the free space.
            Err(StorageError::NoSpace { lacks: Resource::DiskSpace, .. }) => {}
            written => return written,
        }
    }
    write_snapshot(disk, header, databases, true).inspect(|_| report(header))
}

/// Whether an uncompressed snapshot of `len` bytes fits, and leaves space for its successor.
pub(super) fn fits_uncompressed<D: Disk>(disk: &mut D, len: u64) -> bool {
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

pub(super) fn report(header: &SnapshotHeader) {
    log::warn!(
        "disk space is short: the snapshot at {} is compressed, which a cowsql or C library without LZ4 cannot read",
        header.meta.index
    );
}
