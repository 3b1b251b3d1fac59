//! The fallback to a compressed snapshot, for a node that has compression off and too little disk space.
//!
//! An uncompressed snapshot that merely fits is a trap: it is deleted only after the next one is complete, and without
//! space for that one the log fills the disk.

use super::{SnapshotHeader, complete_snapshots};
use crate::base::Index;
use crate::base::limits::SEGMENT_BYTES;
use crate::disk::Disk;
use crate::format::names::FileName;

/// Whether an uncompressed snapshot of `len` bytes fits, and leaves space for its successor.
pub(super) fn fits_uncompressed<D: Disk>(disk: &mut D, len: u64) -> bool {
    // The log may reserve two segments meanwhile.
    let needed = len.saturating_mul(2).saturating_add(len.min(2 * SEGMENT_BYTES));
    let missing = needed.saturating_sub(disk.free_bytes().unwrap_or(u64::MAX));
    missing == 0 || (missing <= len && disk.list().is_ok_and(|listing| missing <= replaced_bytes(&listing)))
}

/// The size of the files that a new snapshot makes obsolete: the newest one, and the log after it.
fn replaced_bytes(listing: &[(String, u64)]) -> u64 {
    let newest = complete_snapshots(listing).pop();
    let is_replaced = |name: &str| match FileName::parse(name) {
        FileName::SnapshotData(name) => Some(name) == newest,
        FileName::Closed(_, last) => last > newest.map_or(Index(0), |it| it.index),
        _ => false,
    };
    listing.iter().filter(|(name, _)| is_replaced(name)).map(|(_, size)| *size).fold(0, u64::saturating_add)
}

pub(super) fn report(header: &SnapshotHeader) {
    log::warn!(
        "disk space is short: the snapshot at {} is compressed, which a cowsql or C library without LZ4 cannot read",
        header.meta.index
    );
}
