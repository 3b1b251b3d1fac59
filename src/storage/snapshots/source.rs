//! Source of a snapshot for another node: uncompressed, whatever form the file has, and never in memory as a
//! whole.
//!
//! The file stays open, and the slots of a page table stay reserved. So it does no harm if its name is deleted
//! meanwhile, because there is a newer snapshot.

use std::io::{self, BufReader, Read};

use super::table::{TableSource, table_sources};
use super::{CHUNK_BYTES, PayloadReader, complete_snapshots, data_form};
use crate::base::{Index, Term};
use crate::codec::membership::SnapshotMeta;
use crate::disk::Disk;
use crate::format::names::{self, SnapshotName};
use crate::format::snapshot::{DataForm, SnapshotReader, data_checksum, decode_meta};
use crate::storage::io::FileReader;
use crate::storage::page_file::PageFile;

/// How often another snapshot is chosen because the one before was deleted before it was opened.
const TRIES: usize = 8;

/// A snapshot that is being read. [`Read`] returns its [`SnapshotSource::data_bytes`] bytes, uncompressed. It returns
/// the last of them only if all are verified.
pub struct SnapshotSource<D: Disk> {
    pub meta: SnapshotMeta,
    /// How many bytes there are to read.
    pub data_bytes: u64,
    name: SnapshotName,
    content: Content<D>,
}

enum Content<D: Disk> {
    Pages(SnapshotReader<BufReader<FileReader<D>>>),
    Table(PayloadReader<Vec<TableSource>>),
}

impl<D: Disk + Clone> SnapshotSource<D> {
    /// Opens the snapshot at `wanted`; if it is deleted, the newest one that covers more. An uncompressed one whose
    /// files have no checksum must match `loaded_checksum`, which the start has computed.
    ///
    /// # Errors
    /// There is none, or it cannot be read: the file's name and the defect.
    pub fn open(
        disk: &D,
        pages: Option<&PageFile>,
        wanted: (Term, Index),
        loaded_checksum: Option<u32>,
    ) -> Result<Self, String> {
        let mut disk = disk.clone();
        for _ in 0..TRIES {
            let listing = disk.list().map_err(|error| format!("list the data directory: {error}"))?;
            let mut found = complete_snapshots(&listing);
            found.retain(|name| name.index >= wanted.1);
            let exact = found.iter().rfind(|name| (name.term, name.index) == wanted);
            let Some(name) = exact.or(found.last()).copied() else {
                return Err(format!("expected a snapshot at {} or later, found none", wanted.1));
            };
            // A file has its length when it gets this name, and keeps it.
            let data = names::snapshot_name(name);
            let size = listing.iter().find(|(file, _)| *file == data).map_or(0, |(_, size)| *size);
            match Self::open_files(&mut disk, pages, name, size, loaded_checksum) {
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                opened => return opened.map_err(|error| error.to_string()),
            }
        }
        Err(format!("snapshots from {} on were deleted {TRIES} times before they were opened", wanted.1))
    }

    /// Whether its pages come from the page file.
    pub fn is_table(&self) -> bool {
        matches!(self.content, Content::Table(_))
    }

    fn open_files(
        disk: &mut D,
        pages: Option<&PageFile>,
        name: SnapshotName,
        size: u64,
        loaded_checksum: Option<u32>,
    ) -> io::Result<Self> {
        let data = names::snapshot_name(name);
        let meta = names::snapshot_meta_name(name);
        // Keep the error's kind, by which the caller tells a deleted snapshot from a damaged one.
        let placed = |file: &str, error: io::Error| io::Error::new(error.kind(), format!("{file}: {error}"));
        let file = disk.open(&data).map_err(|error| placed(&data, error))?;
        let bytes = disk.read_all(&meta).map_err(|error| placed(&meta, error))?;
        let (configuration, configuration_index) =
            decode_meta(&meta, &bytes).map_err(|error| io::Error::other(error.to_string()))?;

        let form = data_form(disk, &file).map_err(|error| placed(&data, error))?;
        let (content, data_bytes) = if form == DataForm::Table {
            let payload =
                PayloadReader::new(table_sources(disk, name, pages).map_err(|error| placed(&data, error))?);
            let size = payload.len();
            (Content::Table(payload), size)
        } else {
            // Nothing is sent without a checksum: a file with a damaged magic number looks uncompressed. The `.meta` file
            // has 0 both for none and for a checksum of 0.
            let expected = data_checksum(&bytes).or(loaded_checksum).unwrap_or(0);
            let file = BufReader::with_capacity(CHUNK_BYTES, FileReader::new(disk.clone(), file));
            let reader = SnapshotReader::open(file, size, Some(expected))
                .map_err(|error| placed(&data, io::Error::other(error)))?;
            let size = reader.payload_bytes();
            (Content::Pages(reader), size)
        };

        let SnapshotName { index, term, .. } = name;
        let meta = SnapshotMeta { index, term, configuration, configuration_index };
        Ok(Self { name, meta, data_bytes, content })
    }
}

impl<D: Disk> Read for SnapshotSource<D> {
    fn read(&mut self, buf: &mut [u8]) -> io::Result<usize> {
        let len = match &mut self.content {
            Content::Pages(reader) => reader.read(buf),
            Content::Table(payload) => payload.read(buf),
        };
        len.map_err(|error| io::Error::other(format!("{}: {error}", names::snapshot_name(self.name))))
    }
}

#[cfg(test)]
mod tests;
