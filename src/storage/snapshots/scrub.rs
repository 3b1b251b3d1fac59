//! Snapshot scrub: reads the files of a running node's snapshot, and the slots that its page table refers to.

use std::io::{self, BufReader};

use super::{CHUNK_BYTES, data_form};
use crate::base::PageNo;
use crate::disk::Disk;
use crate::format::names::{self, SnapshotName};
use crate::format::snapshot::{DataForm, SnapshotReader, data_checksum, decode_meta};
use crate::pages::PageScrub;
use crate::storage::io::FileReader;
use crate::storage::page_file::{PageFile, checked_table};

/// What reading a snapshot back needs besides the directory.
pub struct SnapshotScrub<'a> {
    pub page_file: Option<&'a PageFile>,
    pub pages: &'a mut PageScrub,
    /// Called for each slot of a page table.
    pub pace: &'a dyn Fn() -> io::Result<()>,
}

impl SnapshotScrub<'_> {
    /// Checks a snapshot whose data file has `size` bytes. Returns whether there was a checksum to compare with: in its
    /// files, or `loaded_checksum`.
    ///
    /// # Errors
    /// Its defect, which may be that it was deleted meanwhile.
    pub fn check<D: Disk>(
        &mut self,
        disk: &mut D,
        (name, size): (SnapshotName, u64),
        loaded_checksum: Option<u32>,
    ) -> io::Result<bool> {
        let meta_name = names::snapshot_meta_name(name);
        let meta = disk.read_all(&meta_name)?;
        decode_meta(&meta_name, &meta).map_err(io::Error::other)?;
        let file = disk.open(&names::snapshot_name(name))?;
        if data_form(disk, &file)? == DataForm::Table {
            return self.check_table(disk, name).map(|()| true);
        }
        let file = BufReader::with_capacity(CHUNK_BYTES, FileReader::new(disk, file));
        let expected = data_checksum(&meta).or(loaded_checksum);
        let mut reader = SnapshotReader::open(file, size, expected).map_err(io::Error::other)?;
        let has_checksum = reader.unconfirmed_checksum().is_none();
        // A file with a damaged magic number looks like one without a checksum, but does not decode.
        let read = if has_checksum { reader.verify() } else { reader.decode(|_| Ok(())).map(drop) };
        read.map(|()| has_checksum).map_err(io::Error::other)
    }

    fn check_table<D: Disk>(&mut self, disk: &mut D, name: SnapshotName) -> io::Result<()> {
        let reserved = self.page_file.and_then(|file| Some((file.store(), file.slots_of(name)?)));
        let table = checked_table(disk, &names::snapshot_name(name)).map_err(io::Error::other)?;
        let (store, _slots) =
            reserved.ok_or_else(|| io::Error::other("the page file does not have its pages"))?;
        for database in &table.databases {
            for (address, no) in database.addresses.iter().zip((1..).skip(database.images.len())) {
                (self.pace)()?;
                if let Some(address) = address {
                    self.pages
                        .check_slot(store, (&database.name, PageNo(no)), *address)
                        .map_err(io::Error::other)?;
                }
            }
        }
        Ok(())
    }
}
