//! Snapshot files under temporary names: streamed out in chunks, synced, and read back before they are used.
//!
//! This runs concurrently with the writer on a [`Disk`] of its own; [`super::DirectoryWriter::install_snapshot_files`]
//! and [`super::DirectoryWriter::restore_snapshot`] give the files their names afterwards.

use std::hash::Hasher;
use std::io::{self, Read, Write};
use std::ops::Deref;

use twox_hash::XxHash3_64;

use super::io::{Io, StorageError};
use crate::base::Part;
use crate::base::crc::checksum;
use crate::codec::membership::SnapshotMeta;
use crate::disk::Disk;
use crate::format::lz4::Blocks;
use crate::format::names::{self, FileName, SnapshotName};
use crate::format::snapshot::{DataForm, SnapshotReader};
use crate::format::{lz4, snapshot};

mod fallback;
mod receive;
mod scrub;
mod source;
mod table;

pub use fallback::Compression;
pub use receive::{Exactly, receive_snapshot};
pub use scrub::SnapshotScrub;
pub use source::SnapshotSource;
pub(super) use table::{table_sources, write_table};

/// Bytes that are read or written at a time.
const CHUNK_BYTES: usize = 256 << 10;

/// The limit for unsynced bytes of a data file. The log is on the same disk, and its syncs wait for these writes; on
/// some file systems for all of them.
const UNSYNCED_BYTES: u64 = 4 << 20;

/// The complete snapshots of a listing, ascending: both files exist and are not empty.
pub fn complete_snapshots(listing: &[(String, u64)]) -> Vec<SnapshotName> {
    let filled = |wanted: &str| listing.iter().any(|(name, size)| name == wanted && *size > 0);
    let mut found: Vec<SnapshotName> = listing
        .iter()
        .filter_map(|(name, _)| match FileName::parse(name) {
            FileName::SnapshotMeta(name) => Some(name),
            _ => None,
        })
        .filter(|name| filled(&names::snapshot_name(*name)))
        .collect();
    found.sort_unstable();
    found
}

/// The form of a snapshot's data file.
pub fn data_form<D: Disk>(disk: &mut D, file: &D::File) -> io::Result<DataForm> {
    let mut head = [0; DataForm::HEAD_BYTES];
    disk.read_at(file, 0, &mut head)?;
    Ok(DataForm::of(&head))
}

/// A snapshot without its databases.
#[derive(Clone, Debug)]
pub struct SnapshotHeader {
    pub meta: SnapshotMeta,
    /// The encoded configuration, as received from a leader.
    pub configuration_bytes: Vec<u8>,
    /// Milliseconds of the monotonic clock, now.
    pub time: u64,
}

impl SnapshotHeader {
    /// The header of a snapshot that this node makes.
    pub fn new(meta: SnapshotMeta, time: u64) -> Self {
        Self { configuration_bytes: meta.configuration.encode(), meta, time }
    }
}

/// The frozen pages of one database.
pub trait PageSource {
    /// Its name.
    fn name(&self) -> &[u8];
    /// The size of its pages, in bytes.
    fn page_size(&self) -> u32;
    /// How many pages it has.
    fn n_pages(&self) -> u32;
    /// Appends page `number` (from 1), [`PageSource::page_size`] bytes.
    ///
    /// # Errors
    /// The page cannot be read: there will be no snapshot.
    fn page(&self, number: u32, out: &mut Vec<u8>) -> io::Result<()>;
    /// Whether the snapshot is not needed any more.
    fn is_cancelled(&self) -> bool {
        false
    }
}

/// A pair of snapshot files, durable and read back, which still have temporary names.
#[derive(Debug)]
pub struct FinishedSnapshot {
    /// The name that the files will get.
    pub name: SnapshotName,
    pub(super) temporary_meta: String,
    pub(super) temporary_data: String,
    /// The size of the data file.
    pub bytes: u64,
    /// Whether the data file is a page table.
    pub is_table: bool,
}

impl FinishedSnapshot {
    /// Gives the pair of files their final names. One without the other is deleted at the next start.
    pub(super) fn place<D: Disk>(&self, io: &mut Io<D>) -> Result<(), StorageError> {
        let meta = names::snapshot_meta_name(self.name);
        let data = names::snapshot_name(self.name);
        io.rename(&self.temporary_meta, &meta)?;
        io.rename(&self.temporary_data, &data).inspect_err(|_| io.discard(&meta))?;
        // Sync before anything is deleted that the snapshot replaces. Otherwise a crash can lose both.
        io.sync_dir()
    }
}

/// Writes a snapshot of `databases` to temporary files.
///
/// # Errors
/// As [`StorageError`] says; the temporary files are gone then.
pub fn write_snapshot<D: Disk, S: PageSource>(
    disk: &mut D,
    header: &SnapshotHeader,
    databases: &[S],
    compress: bool,
) -> Result<FinishedSnapshot, StorageError> {
    write_databases(disk, header, databases, compress.then_some(Blocks::Promising))
}

fn write_databases<D: Disk, S: PageSource>(
    disk: &mut D,
    header: &SnapshotHeader,
    databases: &[S],
    compressed: Option<Blocks>,
) -> Result<FinishedSnapshot, StorageError> {
    let payload = PayloadReader::new(databases);
    let len = payload.len();
    let check = |file: &mut dyn Read, len| compressed.map_or(Ok(()), |_| check_frame(file, len));
    write_files(disk, header, |out| encode(payload, len, compressed, out), check).map(|(files, ())| files)
}

/// Writes the data file for a payload of `len` bytes.
fn encode(payload: impl Read, len: u64, compressed: Option<Blocks>, out: impl Write) -> io::Result<()> {
    match compressed {
        Some(blocks) => lz4::compress(payload, len, blocks, out),
        None => copy(payload, out),
    }
}

/// Whether this snapshot can be read, and has its pages without compression.
pub(super) fn is_uncompressed<D: Disk>(disk: &mut D, name: SnapshotName) -> bool {
    let form = disk.open(&names::snapshot_name(name)).and_then(|file| data_form(disk, &file));
    form.is_ok_and(|form| form == DataForm::Uncompressed)
}

fn copy(mut from: impl Read, mut to: impl Write) -> io::Result<()> {
    let mut chunk = vec![0; CHUNK_BYTES];
    loop {
        let len = from.read(&mut chunk)?;
        let Some(read) = chunk.get(..len).filter(|read| !read.is_empty()) else { return Ok(()) };
        to.write_all(read)?;
    }
}

/// Writes both files. `check` reads the data back from the file, and returns its findings.
fn write_files<D: Disk, T>(
    disk: &mut D,
    header: &SnapshotHeader,
    stream: impl FnOnce(&mut DataWriter<'_, &mut D>) -> io::Result<()>,
    check: impl FnOnce(&mut dyn Read, u64) -> io::Result<T>,
) -> Result<(FinishedSnapshot, T), StorageError> {
    let mut io = Io::new(disk);
    let name = free_name(header, &io.list()?);
    let snap = FinishedSnapshot {
        name,
        temporary_meta: names::temporary_name(&names::snapshot_meta_name(name)),
        temporary_data: names::temporary_name(&names::snapshot_name(name)),
        bytes: 0,
        is_table: false,
    };

    // Both files are read back, because the log that could rebuild them is deleted once they count as a
    // snapshot.
    let written = write_data(&mut io, &snap.temporary_data, stream, check).and_then(|(done, raw_sum)| {
        let mut meta = snapshot::encode_meta(header.meta.configuration_index, &header.configuration_bytes);
        if let Some(sum) = raw_sum {
            snapshot::set_data_checksum(&mut meta, sum);
        }
        io.write_temporary(&snap.temporary_meta, &meta)?;
        if io.read_all(&snap.temporary_meta)? == meta {
            Ok(done)
        } else {
            Err(io.fail(format!("read back {}: not what was written", snap.temporary_meta)))
        }
    });

    match written {
        Ok((bytes, found)) => Ok((FinishedSnapshot { bytes, ..snap }, found)),
        Err(error) => {
            for name in [&snap.temporary_data, &snap.temporary_meta] {
                // An error does no harm: the next start deletes the file.
                let _ = io.disk().unlink(name);
            }
            Err(error)
        }
    }
}

/// The name of the snapshot: its time is above that of every other one at the same entry.
fn free_name(header: &SnapshotHeader, listing: &[(String, u64)]) -> SnapshotName {
    let SnapshotMeta { index, term, .. } = header.meta;
    let taken = listing.iter().filter_map(|(name, _)| match FileName::parse(name) {
        FileName::SnapshotMeta(name) | FileName::SnapshotData(name)
            if (name.term, name.index) == (term, index) =>
        {
            Some(name.time.saturating_add(1))
        }
        _ => None,
    });
    let time = taken.max().unwrap_or(0).max(header.time);
    SnapshotName { term, index, time }
}

/// Streams the data file out, syncs it, and reads it back; returns its size and the findings, and its
/// checksum if it has none of its own.
fn write_data<D: Disk, T>(
    io: &mut Io<D>,
    name: &str,
    stream: impl FnOnce(&mut DataWriter<'_, D>) -> io::Result<()>,
    check: impl FnOnce(&mut dyn Read, u64) -> io::Result<T>,
) -> Result<((u64, T), Option<u32>), StorageError> {
    let mut file = io.create(name)?;
    let mut writer = DataWriter {
        io,
        name,
        file: &mut file,
        chunk: Vec::new(),
        len: 0,
        synced: 0,
        sum: Sum::default(),
        failed: None,
    };
    let streamed = stream(&mut writer).and_then(|()| writer.flush());
    let len = writer.len;
    let sum = writer.sum;
    let failed = writer.failed.take();
    if let Some(failed) = failed {
        return Err(failed);
    }
    streamed.map_err(|error| StorageError::Refused { text: format!("{name}: {error}") })?;
    // Sync before it takes its final name. Otherwise a crash can leave that name with old or no bytes.
    io.sync_disposable(name, &mut file)?;
    read_back(io, name, &file, (len, &sum), check).map(|found| ((len, found), sum.to_store()))
}

/// The checksum of a data file, for reading it back.
#[derive(Default)]
struct Sum {
    /// Known from the first bytes on.
    form: Option<DataForm>,
    /// For an uncompressed file. It is also stored.
    crc: u32,
    /// For the other forms, which store checksums of their own. It is several times as fast.
    hash: XxHash3_64,
}

impl Sum {
    fn add(&mut self, bytes: &[u8]) {
        match self.form.get_or_insert_with(|| DataForm::of(bytes)) {
            DataForm::Uncompressed => self.crc = checksum(self.crc, bytes),
            DataForm::Compressed | DataForm::Table => self.hash.write(bytes),
        }
    }

    fn to_store(&self) -> Option<u32> {
        (self.form == Some(DataForm::Uncompressed)).then_some(self.crc)
    }

    fn value(&self) -> u64 {
        self.to_store().map_or_else(|| self.hash.finish(), u64::from)
    }
}

/// Reads the whole file again: its bytes are those that were written, and `check` accepts them.
fn read_back<D: Disk, T>(
    io: &mut Io<D>,
    name: &str,
    file: &D::File,
    (len, written): (u64, &Sum),
    check: impl FnOnce(&mut dyn Read, u64) -> io::Result<T>,
) -> Result<T, StorageError> {
    let mut reader =
        DataReader { disk: io.disk(), file, at: 0, sum: Sum { form: written.form, ..Sum::default() } };
    let found = check(&mut reader, len);
    // `check` may not have read all of it.
    let found = found.and_then(|found| copy(&mut reader, io::sink()).map(|()| found));
    let found_len = reader.at;
    let found_sum = reader.sum.value();
    let sum = written.value();
    match found {
        Ok(found) if (found_len, found_sum) == (len, sum) => Ok(found),
        Ok(_) => Err(io.fail(format!(
            "read back {name}: expected {len} bytes with checksum {sum:08x}, found {found_len} with {found_sum:08x}"
        ))),
        Err(error) => Err(StorageError::Refused { text: format!("read back {name}: {error}") }),
    }
}

/// Checks that a compressed file decompresses to the bytes that were compressed.
fn check_frame(file: &mut dyn Read, len: u64) -> io::Result<()> {
    let reader = SnapshotReader::open(io::BufReader::with_capacity(CHUNK_BYTES, file), len, None);
    reader.and_then(|mut reader| reader.verify()).map_err(io::Error::other)
}

/// Writes in chunks and keeps the first `StorageError`, which `Write` cannot return.
struct DataWriter<'a, D: Disk> {
    io: &'a mut Io<D>,
    name: &'a str,
    file: &'a mut D::File,
    chunk: Vec<u8>,
    len: u64,
    synced: u64,
    sum: Sum,
    failed: Option<StorageError>,
}

impl<D: Disk> DataWriter<'_, D> {
    fn put(&mut self) -> io::Result<()> {
        let mut done = self.io.write_at(self.name, self.file, self.len, &self.chunk);
        self.len += self.chunk.len() as u64;
        if self.len - self.synced >= UNSYNCED_BYTES {
            done = done.and_then(|()| self.io.sync_disposable(self.name, self.file));
            self.synced = self.len;
        }
        self.sum.add(&self.chunk);
        self.chunk.clear();
        done.map_err(|error| {
            let text = error.to_string();
            self.failed.get_or_insert(error);
            io::Error::other(text)
        })
    }
}

impl<D: Disk> Write for DataWriter<'_, D> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.chunk.extend_from_slice(bytes);
        if self.chunk.len() >= CHUNK_BYTES {
            self.put()?;
        }
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        if self.chunk.is_empty() { Ok(()) } else { self.put() }
    }
}

struct DataReader<'a, D: Disk> {
    disk: &'a mut D,
    file: &'a D::File,
    at: u64,
    sum: Sum,
}

impl<D: Disk> Read for DataReader<'_, D> {
    fn read(&mut self, buf: &mut [u8]) -> io::Result<usize> {
        let len = self.disk.read_at(self.file, self.at, buf)?;
        self.at += len as u64;
        self.sum.add(buf.try_part(..len)?);
        Ok(len)
    }
}

/// The payload of a snapshot, made page by page.
struct PayloadReader<L> {
    databases: L,
    database: usize,
    /// The next page of `database`; 0 is its header.
    page: u32,
    chunk: Vec<u8>,
    given: usize,
}

impl<S: PageSource, L: Deref<Target = [S]>> PayloadReader<L> {
    fn new(databases: L) -> Self {
        let chunk = snapshot::encode_payload_header(databases.len() as u64);
        Self { databases, database: 0, page: 0, chunk, given: 0 }
    }

    fn len(&self) -> u64 {
        let of = |database: &S| {
            let header = snapshot::encode_database_header(database.name(), 0).len() as u64;
            header + main_size(database)
        };
        self.chunk.len() as u64 + self.databases.iter().map(of).sum::<u64>()
    }

    fn refill(&mut self) -> io::Result<()> {
        self.chunk.clear();
        self.given = 0;
        while let Some(database) = self.databases.get(self.database) {
            if self.page == 0 {
                self.chunk = snapshot::encode_database_header(database.name(), main_size(database));
            }
            while self.page < database.n_pages() && self.chunk.len() < CHUNK_BYTES {
                self.page += 1;
                database.page(self.page, &mut self.chunk)?;
            }
            if self.page == database.n_pages() {
                self.database += 1;
                self.page = 0;
            }
            if !self.chunk.is_empty() {
                break;
            }
        }
        Ok(())
    }
}

fn main_size(database: &impl PageSource) -> u64 {
    u64::from(database.n_pages()) * u64::from(database.page_size())
}

impl<S: PageSource, L: Deref<Target = [S]>> Read for PayloadReader<L> {
    fn read(&mut self, buf: &mut [u8]) -> io::Result<usize> {
        if self.given == self.chunk.len() {
            if self.databases.get(self.database).is_some_and(PageSource::is_cancelled) {
                return Err(io::Error::other("it is not needed any more"));
            }
            self.refill()?;
        }
        let rest = self.chunk.try_part(self.given..)?;
        let len = rest.len().min(buf.len());
        buf.try_part_mut(..len)?.copy_from_slice(rest.try_part(..len)?);
        self.given += len;
        Ok(len)
    }
}

#[cfg(test)]
mod tests;
