//! Room for entries: a segment to write to, a short one on a nearly full disk, and the files to delete on a
//! full one.

use super::DirectoryWriter;
use crate::base::limits;
use crate::disk::Disk;
use crate::format::names::{self, FileName, SnapshotName};
use crate::format::segment::SEGMENT_HEADER;
use crate::storage::io::StorageError;
use crate::storage::segment_file::first_that_fits;
use crate::storage::snapshots::complete_snapshots;

impl<D: Disk> DirectoryWriter<D> {
    /// Makes sure that there is a segment to write to, which is long enough for so many bytes.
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
            let lens = self.lens(0, SEGMENT_HEADER.len() as u64 + bytes);
            if let Err(error) = preparation.make_usable(&mut self.io, lens) {
                self.preparation = Some(preparation);
                return Err(error);
            }
            self.current = preparation.into_segment();
        }
        let (used, len) = self.current.as_ref().map_or((0, 0), |current| (current.used, current.len));
        if used + bytes <= len {
            return Ok(());
        }
        let lens = self.lens(len, used + bytes);
        let Some(current) = &mut self.current else {
            return Err(self.io.fail("append: a prepared segment expected, none found".to_owned()));
        };
        first_that_fits(lens, |len| {
            self.io.preallocate(&current.name, &mut current.file, current.len, len)?;
            // Before the batch: else a crash can leave its beginning in a file that is too short for the
            // rest, and a C library that starts on this directory dies of it.
            self.io.sync(&current.name, &mut current.file)?;
            current.len = len;
            Ok(())
        })
    }

    /// The lengths to try for a segment of `len` bytes that must have `end`: a whole one where that leaves as
    /// much free as it takes, else as long as that allows, and if necessary as short as possible.
    fn lens(&mut self, len: u64, end: u64) -> [u64; 2] {
        let least = self.in_blocks(end);
        let whole = self.segment_len().max(least);
        let free = self.io.free_bytes();
        // On a nearly full disk there may be some room for this segment.
        let fits = if len.saturating_add(free) < least { whole } else { len.saturating_add(free / 2) };
        [whole.min(fits / self.block() * self.block()).max(least), least]
    }

    fn block(&self) -> u64 {
        self.config.block_size.max(1)
    }

    fn in_blocks(&self, bytes: u64) -> u64 {
        bytes.next_multiple_of(self.block())
    }

    /// The length of a segment where the disk has room.
    pub(super) fn segment_len(&self) -> u64 {
        self.in_blocks(self.config.segment_bytes)
    }

    /// The snapshot that the log was cut for, if it is among these.
    fn newest_of(&self, snapshots: &[SnapshotName]) -> Option<SnapshotName> {
        snapshots.iter().rfind(|snapshot| snapshot.index == self.snapshot_index).copied()
    }

    /// Frees space for the next snapshot and some segments, if too little is free. Deletes only data before the
    /// newest snapshot: first older snapshots, then the oldest entries. The next one has the size of the newest, and
    /// `at_least` bytes.
    pub(super) fn keep_room(&mut self, at_least: u64) -> Result<(), StorageError> {
        let mut free = self.io.free_bytes();
        if free == u64::MAX {
            return Ok(());
        }
        let listing = self.io.list()?;
        let size =
            |wanted: String| listing.iter().find(|(name, _)| *name == wanted).map_or(0, |found| found.1);
        let all = complete_snapshots(&listing);
        let Some(newest) = self.newest_of(&all) else { return Ok(()) };
        let wanted =
            size(names::snapshot_name(newest)).max(at_least).saturating_add(limits::SPARE_ROOM_BYTES);
        if free >= wanted {
            return Ok(());
        }
        // Deleted files become free a little later: they are counted here.
        let older = all.iter().filter(|other| **other < newest);
        free = free.saturating_add(older.map(|other| size(names::snapshot_name(*other))).sum());
        self.drop_snapshots(newest, 1, true)?;
        while let Some(&(first, last)) = self.closed.front()
            && free < wanted
            && last <= newest.index
        {
            let kept = self.closed.len();
            self.drop_segments(newest, newest.index.0 - last.0)?;
            if self.closed.len() == kept {
                break;
            }
            free = free.saturating_add(size(names::closed_name(first, last)));
        }
        Ok(())
    }

    /// Does work that writes so many bytes. If the disk is full, makes room and does it again.
    pub(super) fn with_room(
        &mut self,
        bytes: u64,
        work: impl Fn(&mut Self) -> Result<(), StorageError>,
    ) -> Result<(), StorageError> {
        match work(self) {
            Err(StorageError::NoSpace { .. }) if self.make_room(bytes)? => work(self),
            done => done,
        }
    }

    /// Deletes files before the newest snapshot, if that can free `bytes`: entries that would spare lagging
    /// nodes a snapshot, and with them older snapshots, which are of no use without. Returns whether it did.
    fn make_room(&mut self, bytes: u64) -> Result<bool, StorageError> {
        let free = self.io.free_bytes();
        if free.saturating_sub(bytes) >= limits::SPARE_ROOM_BYTES {
            // The cause was another one: no descriptor was left.
            return Ok(false);
        }
        let listing = self.io.list()?;
        let Some(newest) = self.newest_of(&complete_snapshots(&listing)) else { return Ok(false) };
        let needless = |name: &str| match FileName::parse(name) {
            FileName::SnapshotData(other) => other < newest,
            FileName::Closed(_, last) => last <= newest.index,
            _ => false,
        };
        let freed: u64 = listing.iter().filter(|(name, _)| needless(name)).map(|(_, size)| size).sum();
        if freed == 0 || free.saturating_add(freed) < bytes {
            return Ok(false);
        }
        self.drop_snapshots(newest, 1, true)?;
        self.drop_segments(newest, 0)?;
        Ok(true)
    }
}
