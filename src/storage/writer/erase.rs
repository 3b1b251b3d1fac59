//! Erasure of the whole log, after which the directory is like that of a new member.

use super::DirectoryWriter;
use crate::base::{Index, NodeId, Term};
use crate::disk::Disk;
use crate::format::names;
use crate::storage::io::StorageError;
use crate::storage::snapshots::complete_snapshots;
use crate::storage::{loader, records};

impl<D: Disk> DirectoryWriter<D> {
    /// Deletes the log, its snapshots and its records, and stores term 1 without a vote. A crash leaves no log, or a
    /// beginning of the log with its vote, its cluster identity and a record, by which the next start knows to go on.
    ///
    /// # Errors
    /// The directory is as after a crash, and the writer must not be used any more.
    pub fn erase(&mut self) -> Result<(), StorageError> {
        self.begin()?;
        self.drop_preparation()?;
        self.finish_current()?;
        // Sync before the first deletion. Otherwise a crash can bring an open segment back after a shorter log.
        self.io.sync_changed_names()?;
        let (term, member) =
            loader::stored_vote(self.io.disk()).map_err(|error| self.io.fail(error.to_string()))?;
        records::begin_erasure(self.io.disk(), term, member)
            .map_err(|error| self.io.fail(error.to_string()))?;
        while let Some((first, last)) = self.closed.pop_back() {
            self.io.unlink(&names::closed_name(first, last))?;
            // Sync before the files in front of it are deleted. Otherwise a crash can leave a gap in the log.
            self.io.sync_dir()?;
        }
        for snapshot in complete_snapshots(&self.io.list()?) {
            self.io.unlink(&names::snapshot_meta_name(snapshot))?;
            self.io.unlink(&names::snapshot_name(snapshot))?;
            // Sync before a newer snapshot is deleted. Otherwise a crash can leave only an older one, with other members.
            self.io.sync_dir()?;
        }
        self.next_index = Index(1);
        self.snapshot_index = Index(0);
        self.snapshot_is_table = false;

        // A start takes the highest term and vote of both files. With term 0, a node with a bootstrap ID would found a
        // cluster.
        for _ in names::METADATA {
            self.set_metadata(Term(1), NodeId(0))?;
        }
        for name in records::FILES {
            self.io.unlink(name)?;
        }
        // Sync before the first entry of another log. Otherwise a crash can give that log the old cluster's identity.
        self.io.sync_dir()
    }
}
