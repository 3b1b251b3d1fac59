//! Page file: the file `pages` of a node with a memory budget, and the snapshots whose pages are in it.
//!
//! What is acknowledged is in the log, so only the slots that page tables refer to must survive a crash.
//!
//! Invariants:
//! - A page table is written only after all its pages have been written to the file and synced.
//! - Its slots are reserved until it is deleted, the directory was synced since, and no transfer to a peer is using it.
//! - A start writes to no slot that was there before it, until the loader has accepted the directory.
//! - After a failed sync no page table is written any more: evicted pages may be lost, and only the log has them.

mod access;
mod convert;

use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, OnceLock};

use super::snapshots::{self, FinishedSnapshot, SnapshotHeader, complete_snapshots, data_form};
use crate::base::counters::PageCounters;
use crate::base::{PageAddress, PageNo, SLOT_BYTES, SnapshotFailure, lock};
use crate::disk::{Disk, SharedDisk, is_full, open_or_create};
use crate::format::names::{self, PAGES, SnapshotName};
use crate::format::page_file::{self, HEADER_BYTES, PageFileHeader};
use crate::format::page_table::{PageTable, TableDatabase};
use crate::format::snapshot::DataForm;
use crate::format::{Class, FormatError};
use crate::pages::{MemoryBudget, Page, PageError, PageEvent, PageIo, PageStore, RetainedSlots, Version};
use access::Access;
pub use access::PageThreads;
pub use convert::delete_unused;

/// How to open a page file.
pub struct PageFileOptions {
    pub budget: MemoryBudget,
    /// A random number: the file's id, unless a page table knows it under another one.
    pub new_id: u64,
    pub threads: Box<dyn PageThreads>,
    pub counters: Arc<PageCounters>,
}

/// An open page file.
#[derive(Debug)]
pub struct PageFile {
    store: Arc<PageStore>,
    access: Arc<Access>,
    /// Held while a page table is written.
    tables: Mutex<Tables>,
    /// The error of the first sync that failed.
    failure: OnceLock<String>,
}

#[derive(Debug)]
struct Tables {
    header: PageFileHeader,
    /// The tables that are in the directory, or that a crash could bring back.
    kept: Vec<Table>,
    /// Until [`PageFile::adopt`]: the length that the file had, and its slots.
    found: Option<(u64, RetainedSlots)>,
}

#[derive(Debug)]
struct Table {
    name: SnapshotName,
    generation: u64,
    slots: RetainedSlots,
}

impl PageFile {
    /// Opens the file, or creates an empty one. Call the loader next, then [`Self::adopt`].
    pub fn open<D: SharedDisk>(disk: &mut D, options: PageFileOptions) -> io::Result<Self> {
        let PageFileOptions { budget, new_id, threads, counters } = options;
        let (header, len) = read_header(disk)?;
        let file = open_or_create(disk, PAGES)?;
        let access = Arc::new(Access {
            file,
            threads,
            counters,
            ended: AtomicBool::new(false),
            logged: Mutex::default(),
            failed_reads: Mutex::default(),
        });
        let store = Arc::new(PageStore::new(Arc::clone(&access) as Arc<dyn PageIo>, budget));

        // Only an intact header proves that no page table needs the file. Otherwise all its slots stay
        // reserved: the loader may write pages before it knows which ones a snapshot refers to.
        let is_worthless = header.is_some_and(|header| header.generations.is_empty());
        // Only shrink the file: a full Btrfs would refuse to extend it.
        if is_worthless && len > SLOT_BYTES as u64 {
            access.file.set_len(SLOT_BYTES as u64)?;
        }
        let len = if is_worthless { SLOT_BYTES as u64 } else { len };
        let slots =
            u32::try_from(len.div_ceil(SLOT_BYTES as u64)).map_err(|_| io::ErrorKind::FileTooLarge)?;
        let found = Some((len, store.reserve(1..slots)));

        let header = PageFileHeader { id: new_id, generations: 1..1 };
        if len == 0 {
            // Without a header, pages written by a start that is then killed would stay reserved in the next one. If
            // the disk is too full for the header, there are no such pages.
            let _ = access.write(0, &header.encode());
        }
        let tables = Mutex::new(Tables { header, kept: Vec::new(), found });
        Ok(Self { store, access, tables, failure: OnceLock::new() })
    }

    /// Call this once the loader has accepted the directory, and synced it. Reserves the slots of its page tables; all
    /// others that were there become free. `loaded` is the snapshot that the node starts from, if it has a page table.
    ///
    /// # Errors
    /// The directory or that snapshot cannot be read any more.
    pub fn adopt<D: Disk>(&self, disk: &mut D, loaded: Option<SnapshotName>) -> Result<(), String> {
        let mut tables = lock(&self.tables);
        let mut names = table_snapshots(disk).map_err(describe_error)?;
        names.extend(loaded.filter(|loaded| !names.contains(loaded)));
        for name in names {
            match checked_table(disk, &names::snapshot_name(name)) {
                Ok(table) => {
                    let slots = self.store.reserve(table.slots());
                    tables.kept.push(Table { name, generation: table.generation, slots });
                }
                Err(error) if Some(name) == loaded => return Err(error.text),
                Err(error) => log::warn!("an older snapshot is unusable: {error}"),
            }
        }
        if let Some(header) = read_header(disk).map_err(describe_error)?.0
            && !tables.kept.is_empty()
        {
            tables.header = header;
        }
        self.note_oldest(&mut tables);
        tables.found = None;
        Ok(())
    }

    /// The store behind the databases.
    pub fn store(&self) -> &Arc<PageStore> {
        &self.store
    }

    /// Writes a snapshot with a page table to temporary files. The databases are attached to the store.
    ///
    /// # Errors
    /// The temporary files are gone then.
    pub fn write_snapshot<D: Disk>(
        &self,
        disk: &mut D,
        header: &SnapshotHeader,
        mut databases: Vec<(Vec<u8>, Version)>,
    ) -> Result<FinishedSnapshot, SnapshotFailure> {
        let failure = |error| SnapshotFailure { lacks_space: is_full(&error), text: describe_error(error) };
        let mut tables = lock(&self.tables);
        self.release_deleted(disk, &mut tables);
        let slots =
            self.store.write_out(databases.iter_mut().map(|(_, version)| version)).map_err(failure)?;
        let generation = tables.header.generations.end;
        tables.header.generations.end = generation.saturating_add(1);
        self.access.write(0, &tables.header.encode()).map_err(failure)?;
        // Sync before the table exists. Otherwise a crash can leave it with slots that have other pages.
        self.sync(&tables)?;
        let databases = databases.iter().map(|(name, version)| table_of(name, version));
        let databases = databases.collect::<Result<_, _>>().map_err(|error| error.to_string())?;
        let table = PageTable { file_id: tables.header.id, generation, databases };
        let files = snapshots::write_table(disk, header, table)?;
        tables.kept.push(Table { name: files.name, generation, slots });
        Ok(files)
    }

    /// Syncs the file ahead of time, so that a later sync is faster.
    ///
    /// # Errors
    /// This sync failed, or an earlier one.
    pub fn flush(&self) -> Result<(), String> {
        self.sync(&lock(&self.tables))
    }

    /// Syncs the file. The lock admits one thread at a time, since the system reports a lost write only once.
    fn sync(&self, _locked: &Tables) -> Result<(), String> {
        if self.failure.get().is_none()
            && let Err(error) = self.access.file.sync()
        {
            self.fail(format!("sync {PAGES}: {error}"));
        }
        self.failure.get().cloned().map_or(Ok(()), Err)
    }

    fn fail(&self, text: String) {
        self.failure.get_or_init(|| text);
        self.wake();
    }

    /// The slots of this snapshot's page table; `None` if it has none, or was deleted.
    pub fn slots_of(&self, name: SnapshotName) -> Option<RetainedSlots> {
        let slots = lock(&self.tables).kept.iter().rfind(|it| it.name == name).map(|it| it.slots.clone());
        // `maintain` may have skipped its work while the tables were locked here.
        self.wake();
        slots
    }

    /// Whether any snapshot has its pages here.
    pub fn has_tables(&self) -> bool {
        !lock(&self.tables).kept.is_empty()
    }

    /// Asks for a call of [`Self::maintain`]: a snapshot may have been deleted.
    pub fn wake(&self) {
        self.access.request_spill();
    }

    /// Frees the slots of deleted snapshots and old versions, and spills if that is due. Returns the events for the
    /// node.
    pub fn maintain<D: Disk>(&self, disk: &mut D) -> Vec<PageEvent> {
        // A spill must not wait for the syncs of a snapshot, after which this is called again.
        if let Ok(mut tables) = self.tables.try_lock() {
            self.release_deleted(disk, &mut tables);
        }
        let released = self.store.release().map(PageEvent::Released);
        let full = self.store.spill().err().map(|error| PageEvent::Full(describe_error(error)));
        if let Some(broken) = self.store.broken_invariant() {
            return vec![PageEvent::Failed(broken.to_string())];
        }
        let spilled = self.store.take_awaited().then_some(PageEvent::Spilled);
        let damaged =
            std::mem::take(&mut *lock(&self.access.failed_reads)).into_values().map(PageEvent::Damaged);
        let failed = self.failure.get().cloned().map(PageEvent::Failed);
        [released, full, spilled].into_iter().flatten().chain(damaged).chain(failed).collect()
    }

    fn release_deleted<D: Disk>(&self, disk: &mut D, tables: &mut Tables) {
        let names = tables.kept.iter().map(|table| table.name);
        let deleted: Vec<SnapshotName> = names.filter(|name| is_deleted(disk, *name)).collect();
        if deleted.is_empty() || self.failure.get().is_some() {
            return;
        }
        // Sync before the slots are written. Otherwise a crash can bring a snapshot back whose pages are gone.
        if let Err(error) = disk.sync_dir() {
            return self.fail(format!("sync the data directory: {error}"));
        }
        let _released: Vec<Table> =
            tables.kept.extract_if(.., |table| deleted.contains(&table.name)).collect();
        self.note_oldest(tables);
    }

    /// Writes into the header which tables are left.
    fn note_oldest(&self, Tables { header, kept, .. }: &mut Tables) {
        let oldest = kept.iter().map(|table| table.generation).min();
        header.generations.start = oldest.unwrap_or(header.generations.end);
        // A failure is harmless: this only helps to detect mismatched copies, and the next page table repeats the
        // write.
        let _ = self.access.write(0, &header.encode());
    }

    /// Stops all writes, because the node is shutting down. Reads still work.
    pub fn end(&self) {
        self.access.ended.store(true, Ordering::Release);
        self.wake();
    }

    /// Whether [`Self::end`] was called.
    pub fn has_ended(&self) -> bool {
        self.access.ended.load(Ordering::Acquire)
    }

    /// Stops all writes, and deletes the file unless a page table needs it. If [`Self::adopt`] was never called, the
    /// file is restored to its original length.
    pub fn close<D: Disk>(&self, disk: &mut D) {
        self.end();
        // A thread that still writes a table is not waited for.
        let Ok(mut tables) = self.tables.try_lock() else { return };
        self.release_deleted(disk, &mut tables);
        let tidied = match tables.found {
            Some((len @ 1.., _)) => self.access.file.set_len(len),
            _ if tables.kept.is_empty() => disk.unlink(PAGES),
            _ => Ok(()),
        };
        if let Err(error) = tidied {
            log::debug!("page file: left to the next start: {error}");
        }
    }
}

fn describe_error(error: io::Error) -> String {
    format!("page file: {error}")
}

/// Whether a snapshot's data file has neither its temporary nor its final name. They are tried in the order in which it
/// gets them.
fn is_deleted<D: Disk>(disk: &mut D, snapshot: SnapshotName) -> bool {
    let name = names::snapshot_name(snapshot);
    let is_missing =
        |name: &String| disk.open(name).is_err_and(|error| error.kind() == io::ErrorKind::NotFound);
    [names::temporary_name(&name), name].iter().all(is_missing)
}

/// The page table's record of a database whose pages have been written out.
fn table_of(
    name: &[u8],
    version: &Version,
) -> Result<TableDatabase<impl ExactSizeIterator<Item = Option<PageAddress>>>, PageError> {
    let page_size = version.page_size();
    let n_pages = version.n_pages();
    let held = if version.has_store() { 1 } else { n_pages };
    let image =
        |no| Ok(version.scan(PageNo(no))?.map_or_else(|| Page::zeroed(page_size).shared(), |it| it.shared()));
    let images = (1..=held).map(image).collect::<Result<_, _>>()?;
    let addresses = (held..n_pages).map(|before| version.address(PageNo(before + 1)));
    Ok(TableDatabase { name: name.to_vec(), page_size, images, addresses })
}

/// The complete snapshots that have a page table, ascending. One that cannot be read is skipped, and left for the
/// loader to report.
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
fn read_header<D: Disk>(disk: &mut D) -> io::Result<(Option<PageFileHeader>, u64)> {
    let Some((_, len)) = disk.list()?.into_iter().find(|(name, _)| name == PAGES) else {
        return Ok((None, 0));
    };
    let file = disk.open(PAGES)?;
    let mut bytes = [0; HEADER_BYTES];
    disk.read_at(&file, 0, &mut bytes)?;
    Ok((PageFileHeader::decode(&bytes), len))
}

/// Reads the page table in the file `name`, and checks that the page file belongs to it.
pub(super) fn checked_table<D: Disk>(disk: &mut D, name: &str) -> Result<PageTable, FormatError> {
    let failed = |name: &str, error| FormatError::new(Class::Io, format!("read {name}: {error}"));
    let named = |error: FormatError| error.within(&format!("{name}: "));
    let table =
        PageTable::decode(&disk.read_all(name).map_err(|error| failed(name, error))?).map_err(named)?;
    let (header, len) = read_header(disk).map_err(|error| failed(PAGES, error))?;
    page_file::check(header.as_ref(), len, &table).map_err(named)?;
    Ok(table)
}

#[cfg(test)]
mod tests;
