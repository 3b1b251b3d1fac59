//! Disk space of the log: a segment to write to, a short one on a nearly full disk, and the files to delete when more
//! space is wanted.

use super::DirectoryWriter;
use crate::base::{FileUsage, SpaceRequest};
use crate::disk::Disk;
use crate::format::names::{self, FileName, SnapshotName};
use crate::format::segment::SEGMENT_HEADER;
use crate::storage::io::StorageError;
use crate::storage::segment_file::{OpenSegment, first_that_fits};
use crate::storage::snapshots::{complete_snapshots, is_uncompressed};

/// The segment in use keeps this fraction of a segment when the log releases its preallocated space: a new leader needs
/// its first entry stored before it serves reads.
const KEPT_DIVISOR: u64 = 8;

/// If the disk has space for a write plus this many segments, the write did not fail because the disk is full.
const FREE_SEGMENTS: u64 = 4;

impl<D: Disk> DirectoryWriter<D> {
    /// Makes sure that there is a segment to write to, which is long enough for this many bytes.
    pub(super) fn provide_segment(&mut self, bytes: u64) -> Result<(), StorageError> {
        if self.current.is_none() {
            let mut preparation = match self.preparation.take() {
                Some(preparation) => preparation,
                None => {
                    // A segment that is still being prepared comes too late. When it is given back, a later
                    // one is in use, and open segments are read in the order of their numbers.
                    self.in_preparation = None;
                    self.new_preparation()
                }
            };
            let candidate_lengths = self.candidate_lengths(0, SEGMENT_HEADER.len() as u64 + bytes);
            if let Err(error) = preparation.make_usable(&mut self.io, candidate_lengths) {
                self.preparation = Some(preparation);
                return Err(error);
            }
            self.current = preparation.into_segment();
        }

        let (used, len) = self.current.as_ref().map_or((0, 0), |current| (current.used, current.len));
        if used + bytes <= len {
            return Ok(());
        }

        let candidate_lengths = self.candidate_lengths(len, used + bytes);
        let Some(current) = &mut self.current else {
            return Err(self.io.fail("append: expected a prepared segment, found none".to_owned()));
        };
        first_that_fits(candidate_lengths, |len| current.grow(&mut self.io, len))
    }

    /// The preferred and the minimum length for a segment of `len` bytes that must grow to at least `end`. The
    /// preferred length is that of a whole segment, reduced so that the growth uses at most half of the free space.
    fn candidate_lengths(&mut self, len: u64, end: u64) -> [u64; 2] {
        let least = self.in_blocks(end);
        let whole = if self.is_unreserved { least } else { self.segment_len().max(least) };
        let free = self.io.free_bytes();
        // Even if the reported free space is too small, the allocation may succeed, so try a whole segment.
        let fits = if len.saturating_add(free) < least { whole } else { len.saturating_add(free / 2) };
        [whole.min(fits / self.block() * self.block()).max(least), least]
    }

    fn block(&self) -> u64 {
        self.config.block_size.max(1)
    }

    fn in_blocks(&self, bytes: u64) -> u64 {
        bytes.next_multiple_of(self.block())
    }

    /// The length of a segment where the disk has space.
    pub(super) fn segment_len(&self) -> u64 {
        self.in_blocks(self.config.segment_bytes)
    }

    /// The snapshot at `snapshot_index`, if it is among these.
    pub(super) fn newest_of(&self, snapshots: &[SnapshotName]) -> Option<SnapshotName> {
        snapshots.iter().rfind(|snapshot| snapshot.index == self.snapshot_index).copied()
    }

    /// Frees space as requested, then measures. Deletions for which the disk has no space are left to the next request.
    pub fn free_space(&mut self, request: SpaceRequest) -> Result<FileUsage, StorageError> {
        self.is_unreserved = request.unreserves;
        // The space of deleted files is freed with a delay, so their sizes are added up here.
        let mut counted = self.io.free_bytes();
        let freed = self.begin().and_then(|()| {
            if let Some(trailing) = request.trailing {
                let snapshots = complete_snapshots(&self.io.list()?);
                self.newest_of(&snapshots).map_or(Ok(()), |newest| self.drop_segments(newest, trailing))?;
            }
            self.delete_until(request.wanted, &mut counted)?;
            if request.unreserves { self.unreserve() } else { Ok(()) }
        });
        if let Err(failed @ StorageError::Failed { .. }) = freed {
            return Err(failed);
        }
        let usage = self.usage()?;
        // A request for all space follows a refusal that the free space does not explain.
        let may_not_fit = usage.free < usage.snapshot || request.wanted == u64::MAX;
        let needs_compression = may_not_fit && self.has_uncompressed_snapshot()?;
        Ok(FileUsage { free: usage.free.max(counted), needs_compression, ..usage })
    }

    fn has_uncompressed_snapshot(&mut self) -> Result<bool, StorageError> {
        let snapshots = complete_snapshots(&self.io.list()?);
        Ok(self.newest_of(&snapshots).is_some_and(|name| is_uncompressed(self.io.disk(), name)))
    }

    fn usage(&mut self) -> Result<FileUsage, StorageError> {
        let listing = self.io.list()?;
        let newest = self.newest_of(&complete_snapshots(&listing));
        let mut usage =
            FileUsage { free: self.io.free_bytes(), segment: self.segment_len(), ..FileUsage::default() };
        let in_use = |name: &str| self.current.as_ref().filter(|current| current.name == name);
        let is_prepared = |name: &str| {
            self.in_preparation.as_deref().or(self.preparation.as_ref().map(|it| it.name())) == Some(name)
        };

        for (name, size) in &listing {
            match (FileName::parse(name), newest) {
                (FileName::SnapshotData(other), Some(newest)) if other < newest => usage.obsolete += size,
                (FileName::SnapshotData(other), Some(newest))
                    if other == newest && !self.snapshot_is_table =>
                {
                    usage.snapshot = *size;
                }
                (FileName::Closed(_, last), Some(newest)) if last <= newest.index => usage.obsolete += size,
                (FileName::Closed(first, _), Some(newest)) if first <= newest.index => {
                    usage.straddling += size
                }
                (FileName::Open(_), _) if is_prepared(name) => usage.reserved += size,
                (FileName::Open(_), _) => {
                    usage.reserved += in_use(name).map_or(0, |it| size.saturating_sub(self.kept_len(it)));
                }
                _ => {}
            }
        }
        Ok(usage)
    }

    /// Deletes what is before the newest snapshot until `free` reaches `wanted`: older snapshots first, then the oldest
    /// entries. Adds their sizes to `free`.
    fn delete_until(&mut self, wanted: u64, free: &mut u64) -> Result<(), StorageError> {
        // `u64::MAX` asks for everything, even where the free space is unknown.
        let is_enough = |free: u64| free >= wanted && wanted < u64::MAX;
        if is_enough(*free) {
            return Ok(());
        }

        self.finish_closing()?;
        let listing = self.io.list()?;
        let size =
            |wanted: String| listing.iter().find(|(name, _)| *name == wanted).map_or(0, |found| found.1);
        let all = complete_snapshots(&listing);
        let Some(newest) = self.newest_of(&all) else { return Ok(()) };
        self.drop_snapshots(newest, 1, true)?;
        let older = all.iter().filter(|other| **other < newest);
        *free = free.saturating_add(older.map(|other| size(names::snapshot_name(*other))).sum());

        // Oldest first, so that the log gets no gap. An entry after the snapshot has no other copy here,
        // however full the disk is.
        while let Some(&(first, last)) = self.closed.front()
            && !is_enough(*free)
            && last <= newest.index
        {
            if self.closed.len() == 1 && self.current.as_ref().is_some_and(|current| !current.is_empty()) {
                // This closed segment determines the first index of the open one, so close that one before deleting it.
                self.finish_current()?;
            }
            self.drop_segments(newest, newest.index.0 - last.0)?;
            if self.closed.front() == Some(&(first, last)) {
                break;
            }
            *free = free.saturating_add(size(names::closed_name(first, last)));
        }
        Ok(())
    }

    /// Releases preallocated space: deletes the prepared segment, and shortens the current one.
    fn unreserve(&mut self) -> Result<(), StorageError> {
        self.drop_preparation()?;
        self.finish_closing()?;
        let len = self.current.as_ref().map_or(0, |current| self.kept_len(current));
        if let Some(current) = self.current.as_mut().filter(|current| len < current.len) {
            current.clean_tail(&mut self.io)?;
            // Lower the length first, since the real one is unknown after a failed truncation. The truncation need not
            // be durable, since it removes only zeros.
            current.len = current.len.min(len);
            self.io.set_len(&current.name, &mut current.file, current.len)?;
        }
        Ok(())
    }

    fn kept_len(&self, segment: &OpenSegment<D::File>) -> u64 {
        self.in_blocks(segment.used + self.segment_len() / KEPT_DIVISOR)
    }

    /// Runs `work`, which writes `bytes` bytes. If the disk is full and obsolete files would free enough space, deletes
    /// them and retries, since a failed write would make a leader step down.
    pub(super) fn retry_after_freeing_space(
        &mut self,
        bytes: u64,
        work: impl Fn(&mut Self) -> Result<(), StorageError>,
    ) -> Result<(), StorageError> {
        let done = work(self);
        if !matches!(done, Err(StorageError::NoSpace { .. })) {
            return done;
        }
        let FileUsage { mut free, obsolete, segment, .. } = self.usage()?;
        let is_full = free.saturating_sub(bytes) < FREE_SEGMENTS * segment;
        if !is_full || obsolete == 0 || free.saturating_add(obsolete) < bytes {
            return done;
        }
        self.delete_until(u64::MAX, &mut free)?;
        work(self)
    }
}
