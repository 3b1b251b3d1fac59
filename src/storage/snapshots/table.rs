//! Snapshots with a page table: writing their files, and reading their pages as a [`PageSource`].

use std::io;

use super::{DataWriter, FinishedSnapshot, PageSource, SnapshotHeader, write_files};
use crate::base::{PageAddress, PageNo};
use crate::disk::Disk;
use crate::format::names::{self, SnapshotName};
use crate::format::page_table::{PageTable, TableDatabase};
use crate::pages::{RetainedSlots, prefetched_at};
use crate::storage::io::StorageError;
use crate::storage::page_file::PageFile;

/// Writes a table whose pages are durable to temporary files.
pub(in crate::storage) fn write_table<D: Disk>(
    disk: &mut D,
    header: &SnapshotHeader,
    table: PageTable<impl ExactSizeIterator<Item = Option<PageAddress>>>,
) -> Result<FinishedSnapshot, StorageError> {
    let stream = |out: &mut DataWriter<'_, &mut D>| table.encode(out);
    let (files, ()) = write_files(disk, header, stream, |_, _| Ok(()))?;
    Ok(FinishedSnapshot { is_table: true, ..files })
}

/// One database of a page table. Its pages stay, even when the snapshot is deleted meanwhile.
pub(in crate::storage) struct TableSource {
    database: TableDatabase,
    slots: RetainedSlots,
}

/// The databases of this snapshot; `NotFound` if it was deleted.
pub(in crate::storage) fn table_sources<D: Disk>(
    disk: &mut D,
    name: SnapshotName,
    pages: Option<&PageFile>,
) -> io::Result<Vec<TableSource>> {
    let slots = pages.and_then(|pages| pages.slots_of(name)).ok_or(io::ErrorKind::NotFound)?;
    let table = PageTable::decode(&disk.read_all(&names::snapshot_name(name))?).map_err(io::Error::other)?;
    Ok(table.databases.into_iter().map(|database| TableSource { database, slots: slots.clone() }).collect())
}

impl TableSource {
    fn address(&self, number: u32) -> Option<PageAddress> {
        *self.database.addresses.get((number as usize).checked_sub(self.database.images.len() + 1)?)?
    }
}

impl PageSource for TableSource {
    fn name(&self) -> &[u8] {
        &self.database.name
    }

    fn page_size(&self) -> u32 {
        self.database.page_size
    }

    fn n_pages(&self) -> u32 {
        self.database.n_pages()
    }

    fn page(&self, number: u32, out: &mut Vec<u8>) -> io::Result<()> {
        let no = PageNo(number);
        self.slots.prefetch(prefetched_at(no).filter_map(|number| self.address(number)));
        match (self.database.images.get(number as usize - 1), self.address(number)) {
            (Some(image), _) => out.extend_from_slice(image),
            (None, Some(address)) => {
                let page = self.slots.read((self.name(), no), address).map_err(io::Error::other)?;
                out.extend_from_slice(page.as_slice());
            }
            (None, None) => out.resize(out.len() + self.page_size() as usize, 0),
        }
        Ok(())
    }
}
