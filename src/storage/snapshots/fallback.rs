//! The fallback to a compressed snapshot, for a node that has compression off and too little disk space.
//!
//! An uncompressed snapshot that merely fits is a trap: it is deleted only after the next one is complete, and without
//! space for that one the log fills the disk.
//!
//! A quota does not show in the free space. So the first uncompressed snapshot, and each return from a compressed one,
//! needs a successful preallocation. That holds after a restart too, and notices a quota that was raised.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use super::{
    FinishedSnapshot, PageSource, PayloadReader, SnapshotHeader, StorageError, complete_snapshots,
    is_uncompressed, write_databases,
};
use crate::base::Index;
use crate::base::limits::SEGMENT_BYTES;
use crate::disk::{Disk, is_full};
use crate::format::lz4::Blocks;
use crate::format::names::{FileName, temporary_name};

/// The pause after a refused preallocation. While one runs into a quota it holds the space that is left, so a client's
/// write may be refused too.
const PROBE_PAUSE_MILLIS: u64 = 60 * 60 * 1000;

/// Decides for each snapshot of a node whether it is compressed. Clones share their state.
#[derive(Clone, Debug)]
pub struct Compression {
    is_wanted: bool,
    /// An attempt since the last success ran out of space, which under a quota still seems free. Pages can be read
    /// only once, so it is the next snapshot that falls back.
    was_refused: Arc<AtomicBool>,
    probes: Probes,
}

/// The pace of preallocations.
#[derive(Clone, Debug)]
struct Probes {
    /// Returns milliseconds. The times in the names of snapshots are no clock: they stand still after a reboot.
    clock: fn() -> u64,
    /// The earliest time for the next one. Until then, the last refusal stands.
    next: Arc<AtomicU64>,
}

impl Probes {
    fn is_paused(&self) -> bool {
        (self.clock)() < self.next.load(Ordering::Relaxed)
    }

    fn pause(&self) {
        self.next.store((self.clock)().saturating_add(PROBE_PAUSE_MILLIS), Ordering::Relaxed);
    }
}

impl Compression {
    /// `is_wanted` is the node's setting. Without a clock, a refused preallocation is never repeated.
    pub fn new(is_wanted: bool) -> Self {
        Self::with_clock(is_wanted, || 0)
    }

    /// For a running node. The `clock` returns milliseconds.
    pub fn with_clock(is_wanted: bool, clock: fn() -> u64) -> Self {
        Self { is_wanted, was_refused: Arc::default(), probes: Probes { clock, next: Arc::default() } }
    }

    /// Like [`super::write_snapshot`], with compression also if disk space is short.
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
        let is_cancelled = || databases.iter().any(PageSource::is_cancelled);
        self.store(disk, header, len, &is_cancelled, |disk, compressed| {
            write_databases(disk, header, databases, compressed)
        })
    }

    /// For a single snapshot whose pages can be read again. If `attempt` runs out of space, it is repeated with all
    /// blocks compressed.
    ///
    /// # Errors
    /// That of the last attempt.
    pub fn with_retry(
        is_wanted: bool,
        mut attempt: impl FnMut(&Self) -> Result<FinishedSnapshot, StorageError>,
    ) -> Result<FinishedSnapshot, StorageError> {
        let compression = Self::new(is_wanted);
        match attempt(&compression) {
            Err(error) if error.lacks_space() => attempt(&compression),
            first => first,
        }
    }

    /// Calls `write`, and tells it which blocks to compress in a snapshot of `len` bytes.
    pub(super) fn store<D: Disk, T>(
        &self,
        disk: &mut D,
        header: &SnapshotHeader,
        len: u64,
        is_cancelled: &dyn Fn() -> bool,
        write: impl FnOnce(&mut D, Option<Blocks>) -> Result<T, StorageError>,
    ) -> Result<T, StorageError> {
        let is_short = self.was_refused.load(Ordering::Relaxed)
            || if self.is_wanted {
                disk.free_bytes().is_ok_and(|free| free / 2 < len)
            } else {
                !fits_uncompressed(disk, header, len, &self.probes, is_cancelled)
            };
        let written = write(
            disk,
            if is_short { Some(Blocks::All) } else { self.is_wanted.then_some(Blocks::Promising) },
        );
        let is_refused = written.as_ref().is_err_and(StorageError::lacks_space);
        if is_refused || written.is_ok() {
            self.was_refused.store(is_refused, Ordering::Relaxed);
        }
        if is_short && !self.is_wanted && written.is_ok() {
            report(header);
        }
        written
    }
}

/// Whether an uncompressed snapshot of `len` bytes fits, and leaves space for its successor.
fn fits_uncompressed<D: Disk>(
    disk: &mut D,
    header: &SnapshotHeader,
    len: u64,
    probes: &Probes,
    is_cancelled: &dyn Fn() -> bool,
) -> bool {
    // The log may reserve two segments meanwhile.
    let needed = len.saturating_mul(2).saturating_add(len.min(2 * SEGMENT_BYTES));
    if !seems_to_fit(disk, len, needed) {
        disk.finish_deletions();
        if !seems_to_fit(disk, len, needed) {
            return false;
        }
    }
    let listing = disk.list().unwrap_or_default();
    let newest = complete_snapshots(&listing).pop();
    // No early snapshot keeps the log within a quota. It grows as much as last time, or as large as the snapshot.
    let next_log = len.max(log_bytes_after(&listing, newest.map_or(Index(0), |name| name.index)));
    let wanted = needed.saturating_sub(replaced_bytes(&listing).saturating_sub(next_log));
    // The write itself shows whether `len` bytes fit. It is worth the risk if the last such write has succeeded.
    if wanted <= len && newest.is_some_and(|name| is_uncompressed(disk, name)) {
        return true;
    }
    if probes.is_paused() {
        return false;
    }
    // Other programs keep half of the free space.
    let wanted = wanted.max(len).min(disk.free_bytes().unwrap_or(u64::MAX) / 2);
    let is_refused = is_over_quota(disk, header, wanted, len, is_cancelled);
    if is_refused {
        probes.pause();
    }
    !is_refused && !is_cancelled()
}

fn seems_to_fit<D: Disk>(disk: &mut D, len: u64, needed: u64) -> bool {
    let free = disk.free_bytes().unwrap_or(u64::MAX);
    free >= needed
        || (free >= len && disk.list().is_ok_and(|listing| needed - free <= replaced_bytes(&listing)))
}

/// Whether the disk refuses to preallocate `bytes`. No file exceeds `file_bytes_max`, since a limit on the size of a
/// file would end the process with SIGXFSZ.
fn is_over_quota<D: Disk>(
    disk: &mut D,
    header: &SnapshotHeader,
    bytes: u64,
    file_bytes_max: u64,
    is_cancelled: &dyn Fn() -> bool,
) -> bool {
    let mut files = Vec::new();
    let mut left = bytes;
    let mut reserved = Ok(());
    // A file system without `fallocate` is filled with zeros, which takes as long as a snapshot for each file.
    while left > 0 && reserved.is_ok() && !is_cancelled() {
        let name = temporary_name(&format!("space-{}-{}", header.time, files.len()));
        let len = left.min(file_bytes_max);
        left -= len;
        reserved = disk.create(&name).and_then(|mut file| {
            let reserved = disk.preallocate(&mut file, len);
            files.push((name, file));
            reserved
        });
    }
    for (name, mut file) in files {
        // Truncate first, since a deleted file's space is freed later. After an error, the next start deletes the file.
        let _ = disk.set_len(&mut file, 0);
        let _ = disk.unlink(&name);
    }
    reserved.is_err_and(|error| is_full(&error))
}

/// The size of the files whose space can be used again after a new snapshot: the earlier ones, and the log.
fn replaced_bytes(listing: &[(String, u64)]) -> u64 {
    let is_replaced = |name: &str| {
        matches!(FileName::parse(name), FileName::SnapshotData(_) | FileName::Closed(..) | FileName::Open(_))
    };
    listing.iter().filter(|(name, _)| is_replaced(name)).map(|(_, size)| *size).fold(0, u64::saturating_add)
}

/// The size of the closed segments that have entries after `index`.
fn log_bytes_after(listing: &[(String, u64)], index: Index) -> u64 {
    let is_after = |name: &str| matches!(FileName::parse(name), FileName::Closed(_, last) if last > index);
    listing.iter().filter(|(name, _)| is_after(name)).map(|(_, size)| *size).fold(0, u64::saturating_add)
}

fn report(header: &SnapshotHeader) {
    log::warn!(
        "disk space is short: the snapshot at {} is compressed, which a cowsql or C library without LZ4 cannot read",
        header.meta.index
    );
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;
    use crate::disk::SimulatedDisk;
    use crate::disk::real::{Deletions, RealDisk};

    thread_local! {
        static NOW: Cell<u64> = const { Cell::new(0) };
    }

    /// Whether a snapshot of 1,000 bytes is compressed, and how many files were created to decide that.
    fn decide(
        compression: &Compression,
        disk: &mut SimulatedDisk,
        time: u64,
        is_cancelled: bool,
    ) -> (bool, usize) {
        NOW.set(time);
        // As after a reboot.
        let header = SnapshotHeader::new(Default::default(), 1 << 40);
        let compress =
            compression.store(disk, &header, 1000, &|| is_cancelled, |_, blocks| Ok(blocks.is_some()));
        (compress.unwrap(), disk.take_trace().iter().filter(|line| line.starts_with("create")).count())
    }

    #[test]
    fn a_refused_preallocation_is_repeated_only_after_a_pause_or_a_restart() {
        let mut disk = SimulatedDisk::new(1);
        disk.set_quota(Some(1500));
        let compression = Compression::with_clock(false, || NOW.get());
        assert_eq!(decide(&compression, &mut disk, 5, false), (true, 2));
        assert_eq!(decide(&compression.clone(), &mut disk, 4 + PROBE_PAUSE_MILLIS, false), (true, 0));
        assert_eq!(decide(&compression, &mut disk, 5 + PROBE_PAUSE_MILLIS, false), (true, 2));
        disk.set_quota(None);
        assert_eq!(decide(&compression, &mut disk, 6 + PROBE_PAUSE_MILLIS, false), (true, 0));
        assert_eq!(decide(&Compression::new(false), &mut disk, 6 + PROBE_PAUSE_MILLIS, false), (false, 3));
        assert_eq!(decide(&compression, &mut disk, 5 + 2 * PROBE_PAUSE_MILLIS, false), (false, 3));
    }

    #[test]
    fn a_cancelled_snapshot_preallocates_nothing_and_starts_no_pause() {
        let mut disk = SimulatedDisk::new(1);
        let compression = Compression::new(false);
        assert_eq!(decide(&compression, &mut disk, 1, true), (true, 0));
        assert_eq!(decide(&compression, &mut disk, 2, false), (false, 3));
    }

    #[test]
    fn space_is_short_only_after_deleted_files_are_freed() {
        static HAS_WAITED: AtomicBool = AtomicBool::new(false);
        let place = tempfile::tempdir().unwrap();
        let deletions = Deletions { close: drop, finish: || HAS_WAITED.store(true, Ordering::Relaxed) };
        let mut disk = RealDisk::open(place.path()).unwrap().deleting_by(deletions);
        let header = SnapshotHeader::new(Default::default(), 1);
        for (len, is_short) in [(1, false), (u64::MAX / 4, true)] {
            assert_eq!(
                fits_uncompressed(&mut &mut disk, &header, len, &Compression::new(false).probes, &|| false),
                !is_short
            );
            assert_eq!(HAS_WAITED.load(Ordering::Relaxed), is_short);
        }
    }
}
