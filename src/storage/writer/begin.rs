//! First step of every change: checks the directory, and finishes work that a full disk interrupted.

use super::DirectoryWriter;
use crate::disk::Disk;
use crate::format::names::FileName;
use crate::storage::io::StorageError;

impl<D: Disk> DirectoryWriter<D> {
    /// Before every change: finishes work that a full disk interrupted. Before the first one: reads the directory, and
    /// deletes closed segments which a snapshot has made useless and which would be mistaken for the predecessors of
    /// the next open segment.
    pub(super) fn begin(&mut self) -> Result<(), StorageError> {
        self.io.check()?;
        if self.begun {
            return self.delete_obsolete();
        }
        self.check_chain()?;
        for (name, _) in self.io.list()? {
            match FileName::parse(&name) {
                FileName::Open(counter) => self.counter = self.counter.max(counter),
                FileName::Closed(first, last) if !self.closed.contains(&(first, last)) => {
                    if last > self.snapshot_index {
                        let text = format!("begin: {name} is not part of the log that was loaded");
                        return Err(self.io.fail(text));
                    }
                    self.obsolete.push(name);
                }
                _ => {}
            }
        }
        self.begun = true;
        self.delete_obsolete()
    }

    /// Deletes the files that must be gone, durably.
    pub(super) fn delete_obsolete(&mut self) -> Result<(), StorageError> {
        while let Some(name) = self.obsolete.last() {
            self.io.unlink(name)?;
            self.obsolete.pop();
            self.obsolete_unsynced = true;
        }
        if self.obsolete_unsynced {
            // Sync before an open segment is created. Otherwise a crash can leave both, and its entries get wrong
            // indexes.
            self.io.sync_dir()?;
            self.obsolete_unsynced = false;
        }
        Ok(())
    }

    /// Checks that the closed segments follow each other and end where the log ends.
    fn check_chain(&mut self) -> Result<(), StorageError> {
        let mut next = self.closed.front().map_or(self.next_index, |&(first, _)| first);
        for &(first, last) in &self.closed {
            if first != next || last < first {
                let text = format!("begin: expected a segment from {next} on, found {first}-{last}");
                return Err(self.io.fail(text));
            }
            next = last.next();
        }
        if next != self.next_index || (self.closed.is_empty() && next != self.snapshot_index.next()) {
            let text = format!(
                "begin: expected a log up to {} after a snapshot at {}, found segments up to {}",
                self.next_index.prev(),
                self.snapshot_index,
                next.prev()
            );
            return Err(self.io.fail(text));
        }
        Ok(())
    }
}
