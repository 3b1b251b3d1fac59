//! The databases as plain files in a directory. Nothing is synced.
//!
//! A database's name need not be a valid path, so files are numbered, and the file `names` lists the names in that
//! order.
//!
//! Invariant: a read returns a page as it was written, or as it was when the copy was opened, or fails.

use std::cell::RefCell;
use std::collections::HashMap;
use std::fs::{self, DirBuilder, File};
use std::io::{self, ErrorKind, Write};
use std::os::unix::fs::{DirBuilderExt, FileExt};
use std::path::{Path, PathBuf};

use dqlite_wire::follow::{FollowEvent, PageImages};
use twox_hash::XxHash3_64;

use super::digests::PageDigests;

const NAMES: &str = "names";

/// Limit for open files: a cluster may have more databases than a process has descriptors.
const OPEN_MAX: usize = 64;

/// Bytes that a scan reads at a time.
const SCAN_BYTES: usize = 256 << 10;

struct DatabaseFile {
    name: Vec<u8>,
    page_size: u32,
    /// 0 for a database that was deleted.
    page_count: u32,
    digests: PageDigests,
}

/// A copy of databases, without a position.
pub struct DatabaseFiles {
    directory: PathBuf,
    databases: Vec<DatabaseFile>,
    numbers: HashMap<Vec<u8>, usize>,
    open: RefCell<HashMap<usize, File>>,
    /// The database that the last event named.
    selected: Option<usize>,
}

impl DatabaseFiles {
    /// Opens or creates the copy, and reads all its pages. It owns `directory`: a new copy deletes all that is in it.
    pub fn open(directory: &Path) -> io::Result<Self> {
        DirBuilder::new().recursive(true).mode(0o700).create(directory)?;
        let directory = directory.to_owned();
        let open = RefCell::default();
        let mut files =
            Self { directory, databases: Vec::new(), numbers: HashMap::new(), open, selected: None };
        let list = open_file(&files.directory.join(NAMES))?;
        let names = fs::read(files.directory.join(NAMES))?;
        let mut rest = names.as_slice();
        while let Some((page_size, name, after)) = split_name(rest) {
            let number = files.databases.len();
            let pages = files.with_file(number, File::metadata)?.len().div_ceil(page_size.into());
            let page_count = u32::try_from(pages).unwrap_or(u32::MAX);
            // A kill may have left half a page.
            files.with_file(number, |file| file.set_len(pages * u64::from(page_size)))?;
            let mut digests = PageDigests::default();
            files.scan(number, (page_size, page_count), |page, image| {
                digests.set(page, page_digest(number, page, image));
                Ok(())
            })?;
            files.databases.push(DatabaseFile { name: name.to_vec(), page_size, page_count, digests });
            files.numbers.insert(name.to_vec(), number);
            rest = after;
        }
        // A kill may have left half a name.
        list.set_len((names.len() - rest.len()) as u64)?;
        Ok(files)
    }

    /// Applies an event. Nothing can be undone, so [`FollowEvent::Abandoned`] empties the copy.
    pub fn apply(&mut self, event: &FollowEvent) -> io::Result<()> {
        match event {
            FollowEvent::CopyBegin { .. } | FollowEvent::Abandoned => self.clear(),
            FollowEvent::Database { name, page_size, page_count } => {
                let number = self.select(name, *page_size)?;
                page_count.map_or(Ok(()), |count| self.resize(number, count))
            }
            FollowEvent::Pages(pages) => self.write_pages(self.selected()?, pages),
            FollowEvent::Deleted { name } => {
                self.number(name).map_or(Ok(()), |number| self.resize(number, 0))
            }
            FollowEvent::CopyEnd { .. } | FollowEvent::EntryEnd { .. } | FollowEvent::Heartbeat { .. } => {
                Ok(())
            }
        }
    }

    /// The name and the file of each database that has pages. Page 1 has the stored form, which says WAL mode.
    pub fn paths(&self) -> impl Iterator<Item = (&[u8], PathBuf)> {
        let existing = self.databases.iter().enumerate().filter(|(_, database)| database.page_count > 0);
        existing.map(|(number, database)| (database.name.as_slice(), self.path(number)))
    }

    /// Checks that the files still have what was written. Call it before they are read through their [`Self::paths`].
    pub fn verify(&self) -> io::Result<()> {
        self.databases.iter().enumerate().try_for_each(|(number, database)| {
            let size = (database.page_size, database.page_count);
            self.scan(number, size, |page, image| self.verify_page(number, page, image))
        })
    }

    /// Fills `image` with a page. Pages that do not exist are zeros.
    pub fn read_page(&self, name: &[u8], page: u32, image: &mut [u8]) -> io::Result<()> {
        image.fill(0);
        self.number(name).map_or(Ok(()), |number| self.read(number, page, image))
    }

    pub(crate) fn number(&self, name: &[u8]) -> Option<usize> {
        self.numbers.get(name).copied()
    }

    pub(crate) fn name(&self, number: usize) -> &[u8] {
        self.databases.get(number).map_or(&[], |database| &database.name)
    }

    pub(crate) fn page_size(&self, number: usize) -> u32 {
        self.databases.get(number).map_or(0, |database| database.page_size)
    }

    pub(crate) fn page_count(&self, number: usize) -> u32 {
        self.databases.get(number).map_or(0, |database| database.page_count)
    }

    fn selected(&self) -> io::Result<usize> {
        self.selected.ok_or_else(|| invalid("expected a database before its pages"))
    }

    /// The number of a database, which gets an empty file if it is new.
    pub(crate) fn select(&mut self, name: &[u8], page_size: u32) -> io::Result<usize> {
        let number = self.number(name).map_or_else(|| self.add(name, page_size), Ok)?;
        let known = self.page_size(number);
        if known != page_size {
            return Err(invalid(&format!("expected pages of {known} bytes, found {page_size}")));
        }
        Ok(*self.selected.insert(number))
    }

    fn add(&mut self, name: &[u8], page_size: u32) -> io::Result<usize> {
        let length = u32::try_from(name.len()).map_err(io::Error::other)?;
        let number = self.databases.len();
        // A power failure may have kept a file and lost its name.
        self.with_file(number, |file| file.set_len(0))?;
        let mut list = File::options().append(true).open(self.directory.join(NAMES))?;
        list.write_all(&[&page_size.to_le_bytes(), &length.to_le_bytes(), name].concat())?;
        self.databases.push(DatabaseFile {
            name: name.to_vec(),
            page_size,
            page_count: 0,
            digests: PageDigests::default(),
        });
        self.numbers.insert(name.to_vec(), number);
        Ok(number)
    }

    /// Deletes all databases.
    pub(crate) fn clear(&mut self) -> io::Result<()> {
        // NFS cannot delete a folder with an open file.
        self.open.get_mut().clear();
        fs::remove_dir_all(&self.directory)?;
        *self = Self::open(&self.directory)?;
        Ok(())
    }

    /// Truncates a database, or extends it with zeros.
    pub(crate) fn resize(&mut self, number: usize, page_count: u32) -> io::Result<()> {
        if self.page_count(number) != page_count {
            let bytes = u64::from(page_count) * u64::from(self.page_size(number));
            self.with_file(number, |file| file.set_len(bytes))?;
            if let Some(database) = self.databases.get_mut(number) {
                database.page_count = page_count;
                database.digests.truncate(page_count);
            }
        }
        Ok(())
    }

    /// Fills `image` with a page. One beyond the end is zeros.
    pub(crate) fn read(&self, number: usize, page: u32, image: &mut [u8]) -> io::Result<()> {
        if page > self.page_count(number) {
            image.fill(0);
            return Ok(());
        }
        let offset = self.offset(number, page)?;
        self.with_file(number, |file| file.read_exact_at(image, offset))?;
        self.verify_page(number, page, image)
    }

    fn verify_page(&self, number: usize, page: u32, image: &[u8]) -> io::Result<()> {
        let expected = self.databases.get(number).map_or(0, |database| database.digests.get(page));
        let found = page_digest(number, page, image);
        if found == expected {
            return Ok(());
        }
        Err(invalid(&format!(
            "the local copy is damaged: page {page} of {}: expected checksum {expected:016x}, found {found:016x}",
            self.path(number).display()
        )))
    }

    /// Writes the pages `first` to `last`.
    pub(crate) fn write(
        &mut self,
        number: usize,
        (first, last): (u32, u32),
        images: &[u8],
    ) -> io::Result<()> {
        let offset = self.offset(number, first)?;
        self.with_file(number, |file| file.write_all_at(images, offset))?;
        if let Some(database) = self.databases.get_mut(number) {
            database.page_count = database.page_count.max(last);
            for (page, image) in (first..=last).zip(images.chunks(database.page_size as usize)) {
                database.digests.set(page, page_digest(number, page, image));
            }
        }
        Ok(())
    }

    /// Writes consecutive pages with one call.
    pub(crate) fn write_pages(&mut self, number: usize, pages: &PageImages) -> io::Result<()> {
        let page_size = self.page_size(number) as usize;
        let mut images = pages.images.as_slice();
        for run in pages.numbers.chunk_by(|one, next| one.checked_add(1) == Some(*next)) {
            let split = images.split_at_checked(run.len() * page_size);
            let (Some(first), Some(last), Some((written, rest))) = (run.first(), run.last(), split) else {
                return Err(invalid("expected an image for each page number"));
            };
            self.write(number, (*first, *last), written)?;
            images = rest;
        }
        Ok(())
    }

    /// The sum of [`page_digest`] over all pages.
    pub(crate) fn digest(&self) -> u64 {
        self.databases.iter().map(|database| database.digests.sum()).fold(0, u64::wrapping_add)
    }

    /// Visits all pages of a file as the disk has them.
    fn scan(
        &self,
        number: usize,
        (page_size, count): (u32, u32),
        mut visit: impl FnMut(u32, &[u8]) -> io::Result<()>,
    ) -> io::Result<()> {
        let size = page_size as usize;
        let mut images = Vec::new();
        for first in (1..=count).step_by(SCAN_BYTES / size) {
            images.resize((SCAN_BYTES / size).min((count - first) as usize + 1) * size, 0);
            let offset = u64::from(first - 1) * u64::from(page_size);
            self.with_file(number, |file| file.read_exact_at(&mut images, offset))?;
            (first..=count).zip(images.chunks(size)).try_for_each(|(page, image)| visit(page, image))?;
        }
        Ok(())
    }

    fn offset(&self, number: usize, page: u32) -> io::Result<u64> {
        let before = page.checked_sub(1).ok_or_else(|| invalid("expected a page number from 1 on"))?;
        Ok(u64::from(before) * u64::from(self.page_size(number)))
    }

    fn path(&self, number: usize) -> PathBuf {
        self.directory.join(number.to_string())
    }

    fn with_file<T>(&self, number: usize, work: impl FnOnce(&File) -> io::Result<T>) -> io::Result<T> {
        let mut open = self.open.borrow_mut();
        if let Some(file) = open.get(&number) {
            return work(file);
        }
        if open.len() >= OPEN_MAX {
            open.clear();
        }
        work(open.entry(number).or_insert(open_file(&self.path(number))?))
    }
}

/// A page's contribution to the digest of a copy. It is 0 for a page of zeros, as for a page that does not exist.
pub(crate) fn page_digest(database: usize, page: u32, image: &[u8]) -> u64 {
    if image.as_chunks().0.iter().all(|word| u64::from_ne_bytes(*word) == 0) {
        return 0;
    }
    let place = [XxHash3_64::oneshot(image), database as u64, page.into()].map(u64::to_le_bytes);
    XxHash3_64::oneshot(place.as_flattened())
}

pub(crate) fn open_file(path: &Path) -> io::Result<File> {
    File::options().read(true).write(true).create(true).truncate(false).open(path)
}

pub(crate) fn invalid(text: &str) -> io::Error {
    io::Error::new(ErrorKind::InvalidData, text)
}

/// The first page size and name of the list, and the rest of the list.
fn split_name(list: &[u8]) -> Option<(u32, &[u8], &[u8])> {
    let (page_size, rest) = list.split_first_chunk()?;
    let (length, rest) = rest.split_first_chunk()?;
    let (name, rest) = rest.split_at_checked(u32::from_le_bytes(*length) as usize)?;
    let page_size = u32::from_le_bytes(*page_size);
    (page_size.is_power_of_two() && (512..=65536).contains(&page_size)).then_some((page_size, name, rest))
}
