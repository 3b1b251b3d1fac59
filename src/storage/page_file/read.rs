//! Reads page tables, and the header of the page file. Nothing is changed here.

use std::io;

use crate::disk::Disk;
use crate::format::names::{self, PAGES, SnapshotName};
use crate::format::page_file::{self, HEADER_BYTES, PageFileHeader};
use crate::format::page_table::PageTable;
use crate::format::snapshot::DataForm;
use crate::format::{Class, FormatError};
use crate::storage::snapshots::{complete_snapshots, data_form};

/// The complete snapshots that have a page table, ascending. One that cannot be read is the loader's business.
///
/// # Errors
/// The directory cannot be listed.
pub fn table_snapshots<D: Disk>(disk: &mut D) -> io::Result<Vec<SnapshotName>> {
    let mut found = complete_snapshots(&disk.list()?);
    found.retain(|name| {
        disk.open(&names::snapshot_name(*name))
            .and_then(|file| data_form(disk, &file))
            .is_ok_and(|form| form == DataForm::Table)
    });
    Ok(found)
}

/// The header of the page file, if it has one, and its length; 0 where there is no file.
pub(super) fn header<D: Disk>(disk: &mut D) -> io::Result<(Option<PageFileHeader>, u64)> {
    let Some((_, len)) = disk.list()?.into_iter().find(|(name, _)| name == PAGES) else {
        return Ok((None, 0));
    };
    let file = disk.open(PAGES)?;
    let mut bytes = [0; HEADER_BYTES];
    disk.read_at(&file, 0, &mut bytes)?;
    Ok((PageFileHeader::decode(&bytes), len))
}

/// Reads the page table in the file `name`, and checks that the page file belongs to it.
pub(in crate::storage) fn checked_table<D: Disk>(disk: &mut D, name: &str) -> Result<PageTable, FormatError> {
    let failed = |name: &str, error| FormatError::new(Class::Io, format!("read {name}: {error}"));
    let named = |error: FormatError| error.within(&format!("{name}: "));
    let table =
        PageTable::decode(&disk.read_all(name).map_err(|error| failed(name, error))?).map_err(named)?;
    let (header, len) = header(disk).map_err(|error| failed(PAGES, error))?;
    page_file::check(header.as_ref(), len, &table).map_err(named)?;
    Ok(table)
}
