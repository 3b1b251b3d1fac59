//! Conversion at startup: from the C library's snapshots to page tables, and the way back.

use std::io;

use super::{PageFile, read_header, table_snapshots};
use crate::disk::Disk;
use crate::format::names::{self, PAGES, SnapshotName};
use crate::pages::Version;
use crate::storage::io::{Io, StorageError};
use crate::storage::snapshots::{Compression, SnapshotHeader, table_sources};

impl PageFile {
    /// Adds a snapshot with a page table next to the one from which these databases were loaded, so that the next start
    /// is fast.
    ///
    /// # Errors
    /// The reason as text. A node can still start on the directory.
    pub fn add_table<D: Disk>(
        &self,
        disk: &mut D,
        header: &SnapshotHeader,
        databases: Vec<(Vec<u8>, Version)>,
    ) -> Result<(), String> {
        // Do the long sync first. If the process is killed after the header has listed a table, the next start has to
        // keep these pages.
        self.flush()?;
        self.write_snapshot(disk, header, databases)
            .map_err(|failure| failure.text)?
            .place(&mut Io::new(disk))
            .map_err(|error| error.to_string())
    }

    /// Replaces all snapshots that have a page table. `newest` is the one that a start uses, if it is among them, and
    /// the header for a snapshot with its pages.
    ///
    /// # Errors
    /// After an error a node can still start on the directory, and another call resumes the work.
    pub fn replace_tables<D: Disk>(
        &self,
        disk: &mut D,
        newest: Option<(SnapshotName, SnapshotHeader)>,
        compress: bool,
    ) -> Result<(), StorageError> {
        let refused = |error: io::Error| StorageError::Refused { text: error.to_string() };
        if let Some((name, header)) = newest {
            let written = Compression::with_retry(compress, |compression| {
                let sources = table_sources(disk, name, Some(self)).map_err(refused)?;
                compression.write_snapshot(disk, &header, &sources)
            })?;
            written.place(&mut Io::new(&mut *disk))?;
        }
        let tables = table_snapshots(disk).map_err(refused)?;
        let mut io = Io::new(disk);
        for name in tables {
            io.unlink(&names::snapshot_meta_name(name))?;
            io.unlink(&names::snapshot_name(name))?;
        }
        Ok(())
    }
}

/// Deletes a page file that an earlier run has left, in a directory without page tables that the loader has synced.
/// Another program's file of that name stays.
pub fn delete_unused<D: Disk>(disk: &mut D) -> io::Result<()> {
    if read_header(disk)?.0.is_some() { disk.unlink(PAGES) } else { Ok(()) }
}
