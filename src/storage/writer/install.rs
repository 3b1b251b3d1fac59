//! Installation of snapshots: they get their final names, and needless files are deleted.

use super::DirectoryWriter;
use crate::base::Index;
use crate::disk::Disk;
use crate::format::names::{self, SnapshotName};
use crate::storage::io::StorageError;
use crate::storage::segment_file::OpenSegment;
use crate::storage::snapshots::{FinishedSnapshot, complete_snapshots};

/// The number of snapshots that are kept.
const SNAPSHOTS_KEPT: usize = 2;

impl<D: Disk> DirectoryWriter<D> {
    /// Gives this node's new snapshot its final name, then deletes old files. The `trailing` entries before the
    /// snapshot stay, and so do the files that the older kept snapshot needs.
    ///
    /// Deletions for which the disk has no space are left to the next snapshot.
    ///
    /// # Errors
    /// [`StorageError::Refused`] when the log on disk does not reach it, or when a C library would not take
    /// it for the newest one. After any error the temporary files are deleted.
    pub fn install_snapshot_files(
        &mut self,
        snap: FinishedSnapshot,
        trailing: u64,
    ) -> Result<(), StorageError> {
        let placed = self.begin().and_then(|()| self.install(&snap));
        if let Err(error) = placed {
            self.discard(&snap);
            return Err(error);
        }
        let snapshot = snap.name;
        ignore_no_space(self.drop_snapshots(snapshot, SNAPSHOTS_KEPT, false))?;
        ignore_no_space(self.drop_segments(snapshot, trailing))
    }

    /// Replaces the whole log by a leader's snapshot, whose last entry the log of this node does not have: the next
    /// entry is the one after it.
    ///
    /// # Errors
    /// [`StorageError::NoSpace`]: the log is as before, or some of the entries from the snapshot's index on
    /// are gone. After any error the temporary files are deleted.
    pub fn restore_snapshot(&mut self, snap: FinishedSnapshot) -> Result<(), StorageError> {
        let placed = self.begin().and_then(|()| self.restore(&snap));
        if let Err(error) = placed {
            self.discard(&snap);
            return Err(error);
        }
        let snapshot = snap.name;
        self.next_index = snapshot.index.next();
        // With a page table, an older snapshot would double the disk space in use, and is useless without its log.
        let kept = if snap.is_table { 1 } else { SNAPSHOTS_KEPT };
        // Delete any snapshot that the C library would consider newer, before deleting the log that it would need.
        ignore_no_space(self.drop_snapshots(snapshot, kept, true))?;
        let closed = std::mem::take(&mut self.closed);
        self.obsolete.extend(closed.into_iter().map(|(first, last)| names::closed_name(first, last)));
        ignore_no_space(self.delete_obsolete())
    }

    fn install(&mut self, snap: &FinishedSnapshot) -> Result<(), StorageError> {
        let SnapshotName { term, index, .. } = snap.name;
        if index >= self.next_index || index < self.snapshot_index {
            let text = format!(
                "install snapshot: expected an index from {} to {}, found {index}",
                self.snapshot_index,
                self.next_index.prev()
            );
            return Err(StorageError::Refused { text });
        }
        if let Some(other) = self.snapshots()?.iter().find(|other| other.term > term) {
            let text = format!("install snapshot: expected a term from {} on, found {term}", other.term);
            return Err(StorageError::Refused { text });
        }
        // Preserve the anchor invariant (see `writer`): with no closed segment in front of it, the segment in use would
        // be mistaken for what follows the new snapshot.
        self.finish_closing()?;
        let begun_below = |current: &OpenSegment<D::File>| !current.is_empty() && current.first <= index;
        if self.closed.is_empty() && self.current.as_ref().is_some_and(begun_below) {
            self.finish_current()?;
        }
        self.place(snap)
    }

    fn restore(&mut self, snap: &FinishedSnapshot) -> Result<(), StorageError> {
        // Truncate first. Otherwise a crash before the log is deleted would bring its divergent tail back after the
        // snapshot. Consensus may not know that tail any more: a truncation that found no space has left it here.
        self.truncate(snap.name.index)?;
        self.drop_preparation()?;
        self.finish_current()?;
        // Sync before the snapshot has its name. Otherwise a crash can leave it beside an open segment and a log that
        // ends before it, with which a C library does not start.
        self.io.sync_changed_names()?;
        self.place(snap)
    }

    fn place(&mut self, snap: &FinishedSnapshot) -> Result<(), StorageError> {
        snap.place(&mut self.io)?;
        self.snapshot_index = snap.name.index;
        self.snapshot_is_table = snap.is_table;
        Ok(())
    }

    fn snapshots(&mut self) -> Result<Vec<SnapshotName>, StorageError> {
        Ok(complete_snapshots(&self.io.list()?))
    }

    /// Keeps `newest` and those before it, up to `kept` in all.
    pub(super) fn drop_snapshots(
        &mut self,
        newest: SnapshotName,
        kept: usize,
        replaced: bool,
    ) -> Result<(), StorageError> {
        let all = self.snapshots()?;
        let above = all.iter().filter(|other| **other > newest).count();
        let below = all.iter().filter(|other| **other < newest).count();
        let old = all.iter().filter(|other| **other < newest).take((below + 1).saturating_sub(kept));
        for other in old.chain(all.iter().filter(|other| **other > newest)) {
            self.io.unlink(&names::snapshot_meta_name(*other))?;
            self.io.unlink(&names::snapshot_name(*other))?;
        }
        if replaced && above > 0 {
            // Sync before the log is deleted. Otherwise a crash can leave C with the wrong snapshot and no log for it.
            self.io.sync_dir()?;
        }
        Ok(())
    }

    /// Deletes closed segments from the oldest on. Their deletion need not be durable: one that comes back
    /// holds entries below the snapshot.
    pub(super) fn drop_segments(&mut self, newest: SnapshotName, trailing: u64) -> Result<(), StorageError> {
        let kept = self.snapshots()?.first().map_or(newest.index, |oldest| oldest.index.min(newest.index));
        let limit = Index(newest.index.0.saturating_sub(trailing)).min(kept);
        while let Some(&(first, last)) = self.closed.front() {
            // Preserve the anchor invariant (see `writer`): the last closed segment stays while entries may follow it
            // in an open one.
            let needed = self.closed.len() == 1 && last.next() != self.snapshot_index.next();
            let followed = self.closed.len() == 1 && self.next_index != last.next();
            if last > limit || needed || followed {
                break;
            }
            self.io.unlink(&names::closed_name(first, last))?;
            self.closed.pop_front();
        }
        Ok(())
    }

    /// Deletes the files of a snapshot that is not needed any more; the next start deletes them if this does
    /// not.
    pub fn discard_snapshot(&mut self, snap: &FinishedSnapshot) {
        self.discard(snap);
    }

    fn discard(&mut self, snap: &FinishedSnapshot) {
        self.io.discard(&snap.temporary_meta);
        self.io.discard(&snap.temporary_data);
    }
}

/// Ignores a full disk, for deletions that can wait until there is space.
fn ignore_no_space(done: Result<(), StorageError>) -> Result<(), StorageError> {
    match done {
        Err(StorageError::NoSpace { .. }) => Ok(()),
        other => other,
    }
}
