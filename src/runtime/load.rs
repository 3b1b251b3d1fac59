//! Loading at startup: from a directory to the state of the core and of the writer, with or without a page file.

pub mod cluster;

use std::sync::Arc;

use super::page_file;
use super::settings::MemorySetting;
use super::snapshot::check;
use super::snapshot::pages::{SnapshotPages, committed, total_bytes};
use crate::base::limits::SEGMENT_BYTES;
use crate::base::{Index, Lineage, SpaceRequest, Term};
use crate::codec::command::needs_parts;
use crate::consensus;
use crate::disk::SharedDisk;
use crate::node::core::RestoredNode;
use crate::pages::{MemoryBudget, StoredPage};
use crate::storage::entries::read_each;
use crate::storage::loader::{self, LoadOptions, Loaded, LoadedSnapshot};
use crate::storage::page_file::{PageFile, PageFileOptions, delete_unused, table_snapshots};
use crate::storage::writer::{DirectoryWriter, WriterConfig};
use crate::storage::{SnapshotHeader, WriterState, records};

/// How to load a directory.
#[derive(Clone, Copy, Debug)]
pub struct StartOptions {
    pub load: LoadOptions,
    /// Whether this start has created the log.
    pub bootstrapped: bool,
    pub memory: MemorySetting,
    /// Whether snapshots are compressed.
    pub compress: bool,
}

/// What a node begins with.
#[derive(Debug)]
pub struct LoadedNode {
    pub restored: RestoredNode,
    pub writer: WriterState,
    /// The highest time in the name of any snapshot.
    pub snapshot_time: u64,
    /// The checksum of the snapshot as it was loaded, if its files have none.
    pub loaded_checksum: Option<u32>,
    /// The databases are attached to its store.
    pub page_file: Option<Arc<PageFile>>,
}

/// Loads and repairs the directory. `page_file` is called if the node has a memory budget.
pub fn load<D: SharedDisk>(
    disk: &mut D,
    options: &StartOptions,
    page_file: impl FnOnce(MemoryBudget) -> PageFileOptions,
) -> Result<LoadedNode, String> {
    // Ignore an error here: the loader reports a directory that cannot be listed.
    let has_tables = table_snapshots(disk).is_ok_and(|tables| !tables.is_empty());
    let budget = match options.memory {
        MemorySetting::Budget(budget) => Some(budget),
        MemorySetting::Unset if has_tables => {
            log::warn!(
                "the directory was used with a memory budget, and LIBDQLITE_MEMORY_MIB is not set: the budget is {} MiB",
                MemoryBudget::DEFAULT.bytes >> 20
            );
            Some(MemoryBudget::DEFAULT)
        }
        MemorySetting::Unlimited if has_tables => replace_tables(disk, options).map(|()| None)?,
        MemorySetting::Unset | MemorySetting::Unlimited => None,
    };
    let file = budget.map(|budget| open(disk, page_file(budget))).transpose()?;
    load_with(disk, options, file.clone()).inspect_err(|_| file.iter().for_each(|file| file.close(disk)))
}

fn open<D: SharedDisk>(disk: &mut D, options: PageFileOptions) -> Result<Arc<PageFile>, String> {
    PageFile::open(disk, options).map(Arc::new).map_err(|error| format!("io: page file: {error}"))
}

fn load_with<D: SharedDisk>(
    disk: &mut D,
    options: &StartOptions,
    page_file: Option<Arc<PageFile>>,
) -> Result<LoadedNode, String> {
    let (pages, loaded) = load_pages(disk, options, page_file.as_deref())?;
    loaded.notes.iter().for_each(|note| log::warn!("{note}"));
    let table = loaded.snapshot.as_ref().and_then(LoadedSnapshot::table_name);
    match &page_file {
        Some(file) => file.adopt(disk, table)?,
        None if table.is_some() => {
            return Err("io: the snapshots could not be read at first: try again".to_owned());
        }
        None => delete_unused(disk).unwrap_or_else(|error| log::warn!("page file: not deleted: {error}")),
    }
    let mut writer = WriterState::from(&loaded);
    let mut snapshot_time = loaded.newest_snapshot_time;
    let loaded_checksum = loaded.snapshot.as_ref().and_then(|snapshot| snapshot.unconfirmed_checksum);
    let divergence =
        records::settle_divergence(disk, loaded.last_index).map_err(|error| format!("io: {error}"))?;
    let mut restored = restored(loaded, options.bootstrapped)?;
    restored.consensus.divergence = divergence;
    // A newly bootstrapped log ignores the records of the previous one.
    if !options.bootstrapped {
        restored.consensus.lineage = records::read_lineage(disk).map_err(|error| format!("io: {error}"))?;
    }
    pages.attach(&restored.databases);
    drop(pages);
    if let (Some(file), None, Some(meta)) = (&page_file, table, &restored.consensus.snapshot) {
        let databases = committed(&restored.databases);
        if file.store().budget().wants_table(total_bytes(&databases)) {
            snapshot_time = snapshot_time.saturating_add(1);
            let added = file.add_table(disk, &SnapshotHeader::new(meta.clone(), snapshot_time), databases);
            writer.snapshot_is_table = added.is_ok();
            added.unwrap_or_else(|text| {
                log::warn!("no snapshot at {}, the log is not compacted: {text}", meta.index)
            });
        }
    }
    Ok(LoadedNode { restored, writer, snapshot_time, loaded_checksum, page_file })
}

/// Runs the loader. If there is no space for the snapshot's pages or for a repair, frees some and runs it again.
fn load_pages<'a, D: SharedDisk>(
    disk: &mut D,
    options: &StartOptions,
    page_file: Option<&PageFile>,
) -> Result<(SnapshotPages<'a>, Loaded<StoredPage>), String> {
    let mut may_delete = true;
    let mut may_repeat = true;
    loop {
        let pages = SnapshotPages::for_start(page_file);
        let loaded =
            loader::load_with(disk, &options.load, &|image| pages.add(image), &|found| pages.check(found));
        let (error, file) = match (loaded, page_file) {
            (Ok(loaded), _) => return Ok((pages, loaded)),
            (Err(error), _) if error.lacks_space() && std::mem::take(&mut may_repeat) => {
                drop(pages);
                // Under a quota, the page file cannot know how much space to leave.
                if let Some(file) = page_file {
                    repair_without_pages(disk, options, file);
                }
                continue;
            }
            (Err(error), Some(file)) if pages.has_overflowed() => (error, file),
            (Err(error), _) => return Err(error.to_string()),
        };
        drop(pages);
        if !std::mem::take(&mut may_delete) || !delete_obsolete(disk, options, file) {
            return Err(format!(
                "io: {error}; the databases fit neither the disk nor the memory budget: free disk space, or raise \
                 LIBDQLITE_MEMORY_MIB"
            ));
        }
    }
}

/// Empties the page file of what a failed attempt has loaded, and repairs the directory in that space. The next attempt
/// or the caller reports an error.
fn repair_without_pages<D: SharedDisk>(
    disk: &mut D,
    options: &StartOptions,
    file: &PageFile,
) -> Option<Loaded<()>> {
    file.store().request_release();
    file.store().release();
    let loaded = loader::load_offline(disk, &options.load).ok()?;
    loaded.notes.iter().for_each(|note| log::warn!("{note}"));
    Some(loaded)
}

/// Deletes the files that precede the newest snapshot, if that snapshot has a valid checksum and the freed
/// space lets its pages fit. Returns whether it did.
fn delete_obsolete<D: SharedDisk>(disk: &mut D, options: &StartOptions, file: &PageFile) -> bool {
    let Some(loaded) = repair_without_pages(disk, options, file) else { return false };
    let Some(snapshot) = loaded.snapshot.as_ref().filter(|it| it.has_checksum()) else { return false };
    let bytes: u64 =
        snapshot.databases.iter().map(|it| u64::from(it.n_pages) * u64::from(it.page_size)).sum();
    // The page file leaves up to a segment free.
    let needed = (bytes + SEGMENT_BYTES).saturating_sub(file.store().overflow_bytes_max());
    let mut writer = DirectoryWriter::new(disk, WriterState::from(&loaded), WriterConfig::default());
    let usage = writer.free_space(SpaceRequest::default());
    usage.is_ok_and(|usage| usage.obsolete > 0 && usage.free.saturating_add(usage.obsolete) >= needed)
        && writer.free_space(SpaceRequest { wanted: u64::MAX, ..SpaceRequest::default() }).is_ok()
}

/// Converts a directory back from using a page file: writes a snapshot as the C library does, in place of
/// those with page tables.
fn replace_tables<D: SharedDisk>(disk: &mut D, options: &StartOptions) -> Result<(), String> {
    log::warn!(
        "LIBDQLITE_MEMORY_MIB is 0: the page file is converted to a snapshot that the C library reads"
    );
    let loaded = loader::load_offline(disk, &options.load).map_err(|error| error.to_string())?;
    loaded.notes.iter().for_each(|note| log::warn!("{note}"));
    let time = loaded.newest_snapshot_time.saturating_add(1);
    let newest = loaded.snapshot.and_then(|it| Some((it.table_name()?, SnapshotHeader::new(it.meta, time))));
    let file = open(disk, page_file::offline(MemoryBudget::new(0)))?;
    file.adopt(disk, newest.as_ref().map(|(name, _)| *name))?;
    file.replace_tables(disk, newest, options.compress).map_err(|error| {
        format!("io: LIBDQLITE_MEMORY_MIB is 0: {error}; with a budget the node starts as before")
    })?;
    // Close the file before all pages are loaded into memory, which the process may not survive.
    file.close(disk);
    Ok(())
}

/// The last entry of the log that belongs to a transaction in parts, which the C library cannot apply. Only a log with
/// an entry of the size of a part is read, from that entry on.
pub fn last_of_parts<D: SharedDisk>(
    disk: &mut D,
    log: &consensus::Restored,
    part_bytes: usize,
) -> Result<Option<Index>, String> {
    let first = log.entries.iter().find(|entry| entry.payload.len() >= part_bytes);
    let Some((first, last)) = first.zip(log.entries.last()) else { return Ok(None) };
    let mut found = None;
    let read = read_each(disk, (first.index, last.index), |entry| {
        found = needs_parts(entry).then_some(entry.index).or(found);
        Ok(())
    });
    read.map(|()| found).map_err(|error| error.text)
}

/// Converts what the loader found for the core.
pub fn restored<P: Clone + Into<StoredPage>>(
    loaded: Loaded<P>,
    bootstrapped_now: bool,
) -> Result<RestoredNode, String> {
    let mut databases = Vec::new();
    let mut place = (Index(0), Term(0));
    let mut meta = None;
    if let Some(snapshot) = loaded.snapshot {
        place = (snapshot.meta.index, snapshot.meta.term);
        for found in snapshot.databases {
            let database =
                check::database(&found).map_err(|error| format!("snapshot at {}: {error}", place.0))?;
            databases.push(database);
        }
        meta = Some(snapshot.meta);
    }
    let consensus = consensus::Restored {
        term: loaded.term,
        voted_for: loaded.voted_for,
        snapshot: meta,
        first_index: loaded.first_index,
        entries: loaded.entries,
        configuration: loaded.configuration,
        configuration_index: loaded.configuration_index,
        configuration_committed: loaded.configuration_committed,
        bootstrapped_now,
        lacks: loaded.lacks,
        ends_with_recovery: loaded.ends_with_recovery,
        divergence: None,
        is_being_erased: loaded.is_being_erased,
        lineage: Lineage::default(),
    };
    Ok(RestoredNode { consensus, snapshot: place, databases })
}
