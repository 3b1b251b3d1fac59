//! Reads the files of the directory, for `format` to decode.

use std::collections::BTreeSet;
use std::io::{self, BufReader};

use super::{KeepPage, LoadError, LoadedPage, LoadedSnapshot};
use crate::base::{SLOT_BYTES, limits, page_pool};
use crate::codec::membership::SnapshotMeta;
use crate::disk::Disk;
use crate::format::metadata;
use crate::format::names::{self, FileName};
use crate::format::page_table::TableDatabase;
use crate::format::recovery::{ClosedSegment, Listing, Log, SegmentFile, SnapshotFiles};
use crate::format::snapshot::{DataForm, SnapshotDatabase, SnapshotReader};
use crate::format::{Class, FormatError, segment, snapshot};
use crate::storage::entries;
use crate::storage::io::FileReader;
use crate::storage::page_file::{checked_table, table_snapshots};
use crate::storage::snapshots::data_form;

const CHUNK_BYTES: usize = 256 << 10;

pub(super) fn whole<D: Disk>(disk: &mut D, name: &str) -> Result<Vec<u8>, LoadError> {
    disk.read_all(name).map_err(|error| LoadError::disk("read", name, &error))
}

/// Whether a metadata file is too short to be one.
pub(super) fn is_short_metadata(name: &str, size: u64) -> bool {
    matches!(FileName::parse(name), FileName::Metadata(_)) && size < metadata::METADATA_BYTES as u64
}

/// Reads all segments. Only the newest command payloads stay in memory; of the others, only the length is kept.
///
/// # Errors
/// A segment cannot be read.
pub fn log<D: Disk>(disk: &mut D, listing: &Listing, files: &[(String, u64)]) -> Result<Log, LoadError> {
    let mut log = Log::default();
    let mut kept = Kept { bytes: 0, files: 0, compared: overlapping(listing) };
    // With page tables, up to a gigabyte of log before the snapshot is kept for lagging peers. It is verified only when
    // they need it.
    let has_tables = table_snapshots(disk).is_ok_and(|tables| !tables.is_empty());
    let oldest = listing.snapshots.iter().map(|files| files.name.index).min();
    for (number, (name, first, last)) in listing.closed.iter().enumerate() {
        let is_old = Some(*last) <= oldest && !kept.compared.contains(&number);
        // A large transaction that is kept only for clients must not be loaded into memory at each start.
        let skims = |size: u64| is_old && (has_tables || size > limits::LOG_CACHE_BYTES_MAX as u64);
        let size = files.iter().find(|(file, _)| file == name).filter(|(_, size)| skims(*size));
        let file = match size.and_then(|(_, size)| entries::skim(disk, name, *size, !has_tables)) {
            Some(file) => file,
            None => segment_file(disk, name)?,
        };
        log.closed.push(ClosedSegment { first: *first, last: *last, file });
        kept.bound(&mut log);
    }
    for name in &listing.open {
        log.open.push(segment_file(disk, name)?);
        kept.bound(&mut log);
    }
    Ok(log)
}

/// The numbers of the closed segments that share entries with another one.
fn overlapping(listing: &Listing) -> BTreeSet<usize> {
    let mut found = BTreeSet::new();
    // The highest last index of the segments so far, and the number of that segment.
    let mut furthest = None;
    for (number, (_, first, last)) in listing.closed.iter().enumerate() {
        if let Some((_, other)) = furthest.filter(|(end, _)| first <= end) {
            found.extend([other, number]);
        }
        furthest = furthest.max(Some((*last, number)));
    }
    found
}

/// The payloads in memory.
struct Kept {
    bytes: usize,
    /// How many segments, from the first on, have no payloads in memory any more.
    files: usize,
    /// Segments whose payloads stay in memory regardless, since recovery compares them.
    compared: BTreeSet<usize>,
}

impl Kept {
    /// Counts the segment that was just read, and drops the oldest payloads while the limit is exceeded.
    fn bound(&mut self, log: &mut Log) {
        let newest = log.open.last().or(log.closed.last().map(|segment| &segment.file));
        self.bytes = self.bytes.saturating_add(newest.map_or(0, SegmentFile::payload_bytes));
        let files = log.closed.iter_mut().map(|segment| &mut segment.file).chain(&mut log.open);
        for file in files.skip(self.files) {
            if self.bytes <= limits::LOG_CACHE_BYTES_MAX {
                return;
            }
            self.bytes = self.bytes.saturating_sub(file.payload_bytes());
            if !self.compared.contains(&self.files) {
                file.forget_commands();
            }
            self.files += 1;
        }
    }
}

fn segment_file<D: Disk>(disk: &mut D, name: &str) -> Result<SegmentFile, LoadError> {
    let bytes = whole(disk, name)?;
    Ok(SegmentFile::new(name, &segment::decode(&bytes), &bytes))
}

/// Reads both files of a snapshot; `keep` takes the pages, unless they are in the page file.
///
/// # Errors
/// The file and its defect.
pub fn snapshot<D: Disk, P: LoadedPage>(
    disk: &mut D,
    files: &SnapshotFiles,
    keep: &KeepPage<'_, P>,
) -> Result<LoadedSnapshot<P>, FormatError> {
    let failed = |name: &str, error: io::Error| FormatError::new(Class::Io, format!("read {name}: {error}"));
    let meta_name = names::meta_name(&files.data);
    let bytes = disk.read_all(&meta_name).map_err(|error| failed(&meta_name, error))?;
    let (configuration, configuration_index) = snapshot::decode_meta(&meta_name, &bytes)?;

    let file = disk.open(&files.data).map_err(|error| failed(&files.data, error))?;
    let is_table = data_form(disk, &file).map_err(|error| failed(&files.data, error))? == DataForm::Table;
    let mut unconfirmed_checksum = None;
    let databases = if is_table {
        let databases = checked_table(disk, &files.data)?.databases.into_iter().map(from_table);
        let text = format!("{}: expected pages, found a page table", files.data);
        databases.collect::<Option<_>>().ok_or_else(|| FormatError::new(Class::Malformed, text))?
    } else {
        let named = |mut error: FormatError| {
            error.text.push_str(&format!(" in {}", files.data));
            error
        };
        let file = BufReader::with_capacity(CHUNK_BYTES, FileReader::new(disk, file));
        let mut reader =
            SnapshotReader::open(file, files.size, snapshot::data_checksum(&bytes)).map_err(named)?;
        let databases = reader.decode(keep).map_err(named)?;
        unconfirmed_checksum = reader.unconfirmed_checksum();
        databases
    };

    Ok(LoadedSnapshot {
        meta: SnapshotMeta {
            index: files.name.index,
            term: files.name.term,
            configuration,
            configuration_index,
        },
        time: files.name.time,
        file: files.data.clone(),
        unconfirmed_checksum,
        is_table,
        databases,
    })
}

fn from_table<P: LoadedPage>(database: TableDatabase) -> Option<SnapshotDatabase<P>> {
    let n_pages = database.n_pages_in_use();
    let TableDatabase { name, page_size, images, addresses } = database;
    let mut pages = Vec::with_capacity(n_pages as usize);
    pages.extend(images.into_iter().map(P::held));
    for address in addresses {
        pages.push(address.map_or_else(|| Some(P::held(page_pool::copy_of(&[0; SLOT_BYTES]))), P::evicted)?);
    }
    pages.truncate(n_pages as usize);
    Some(SnapshotDatabase { name, page_size, n_pages, pages })
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::{TableDatabase, from_table};
    use crate::pages::page1;

    #[test]
    fn pages_of_a_table_beyond_the_size_in_page_one_are_dropped() {
        for (stated, expected) in [(2, 2), (5, 5), (0, 5)] {
            let mut first = page1::base(4096, 1).as_slice().to_vec();
            first[31] = stated;
            let images = vec![first.into()];
            let addresses = vec![None; 4];
            let table = TableDatabase { name: b"a".to_vec(), page_size: 4096, images, addresses };
            let found = from_table::<Arc<[u8]>>(table).unwrap();
            assert_eq!((found.n_pages as usize, found.pages.len()), (expected, expected));
        }
    }
}
