//! Search for the right images of damaged pages, in the log and the snapshots of a running node. It holds one segment
//! at a time, and skips files that cannot be read.

use std::collections::BTreeMap;
use std::io::BufReader;
use std::sync::Arc;

use super::entries::{read_entries, stored_ranges};
use super::io::FileReader;
use crate::base::{Entry, EntryKind, Index, PageNo, crc};
use crate::codec::command::Command;
use crate::disk::Disk;
use crate::format::recovery::{Listing, SnapshotFiles};
use crate::format::snapshot::SnapshotReader;
use crate::pages::{DamagedPage, Page};

const CHUNK_BYTES: usize = 256 << 10;

/// The damaged pages of one database, and the images that were found for them.
pub struct PageSearch<'a> {
    database: &'a [u8],
    pages: BTreeMap<PageNo, (DamagedPage, Option<Page>)>,
}

impl<'a> PageSearch<'a> {
    pub fn new(database: &'a [u8], pages: impl IntoIterator<Item = DamagedPage>) -> Self {
        Self { database, pages: pages.into_iter().map(|page| (page.no, (page, None))).collect() }
    }

    pub fn database(&self) -> &'a [u8] {
        self.database
    }

    /// The pages that have no image yet.
    pub fn missing(&self) -> Vec<DamagedPage> {
        self.pages.values().filter(|(_, image)| image.is_none()).map(|(page, _)| *page).collect()
    }

    pub fn into_found(self) -> Vec<(DamagedPage, Page)> {
        self.pages.into_values().filter_map(|(page, image)| Some((page, image?))).collect()
    }

    /// Takes an image from any source, if it is the right one.
    pub fn offer(&mut self, no: PageNo, image: &[u8]) {
        if let Some((_, found)) = self.pages.get_mut(&no).filter(|(page, _)| page.is_repaired_by(image)) {
            *found = Some(Page::from_slice(image));
        }
    }

    /// Reads the log up to `last`, until no page is missing.
    pub fn read_log<D: Disk>(&mut self, disk: &mut D, last: Index) {
        for (first, last) in stored_ranges(disk, last).into_iter().flatten() {
            if !self.missing().is_empty() {
                read_entries(disk, first, last).iter().flatten().for_each(|entry| self.read_entry(entry));
            }
        }
    }

    fn read_entry(&mut self, entry: &Entry) {
        if entry.kind == EntryKind::Command
            && let Ok(Command::Frames(frames)) = Command::decode(&entry.payload.contiguous())
            && frames.filename == self.database
        {
            frames.pages.iter().for_each(|(no, image)| self.offer(*no, image));
        }
    }

    /// Reads snapshots until no page is missing.
    pub fn read_snapshots<D: Disk>(&mut self, disk: &mut D) {
        for files in &Listing::new(&disk.list().unwrap_or_default()).snapshots {
            if !self.missing().is_empty() {
                self.read_snapshot(disk, files);
            }
        }
    }

    /// `None` for a page table, or a file that cannot be decoded.
    fn read_snapshot<D: Disk>(&mut self, disk: &mut D, files: &SnapshotFiles) -> Option<()> {
        let mut by_checksum: BTreeMap<u32, Option<Arc<[u8]>>> =
            self.missing().iter().map(|page| (page.checksum, None)).collect();
        // The database and page number of an image are known only at the end. Until then equal ones share their memory.
        let mut keep = |image: Arc<[u8]>| {
            let first =
                by_checksum.get_mut(&crc::page_checksum(&image))?.get_or_insert_with(|| Arc::clone(&image));
            Some(if *first == image { Arc::clone(first) } else { image })
        };
        let file = disk.open(&files.data).ok()?;
        let file = BufReader::with_capacity(CHUNK_BYTES, FileReader::new(disk, file));
        let databases =
            SnapshotReader::open(file, files.size, None).ok()?.decode(|image| Ok(keep(image))).ok()?;
        let database = databases.into_iter().find(|database| database.name == self.database)?;
        for (image, no) in database.pages.iter().zip(1..) {
            image.iter().for_each(|image| self.offer(PageNo(no), image));
        }
        Some(())
    }
}
