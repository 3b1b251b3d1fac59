//! Rebuilds the databases from the files of the data directory, independently of the node's state in memory.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use super::pages::SnapshotPages;
use crate::base::{Index, SLOT_BYTES};
use crate::disk::Disk;
use crate::engine::apply::{Applier, Known};
use crate::engine::{Databases, Timeouts};
use crate::format::recovery::Listing;
use crate::pages::{Database, PageStore};
use crate::sqlite::threads;
use crate::storage::entries::read_each;
use crate::storage::loader::read_snapshot;
use crate::storage::page_file::PageFile;

/// Applies the entries from `first` to `last` to the databases of the snapshot before them. Returns those that are
/// not deleted then. `store` takes their pages.
///
/// # Errors
/// An entry cannot be read or applied, the store is out of disk space, or this was `cancelled`.
pub fn replay<D: Disk>(
    disk: &mut D,
    snapshot: Vec<Arc<Database>>,
    (first, last): (Index, Index),
    store: Option<&Arc<PageStore>>,
    cancelled: &AtomicBool,
) -> Result<Vec<Arc<Database>>, String> {
    let no_clients = Timeouts { wait: Duration::ZERO, is_wait_set: false, idle: None };
    let page_size = u32::try_from(SLOT_BYTES).unwrap_or_default();
    let mut databases = Databases::new(no_clients, page_size, threads::library_version());
    if let Some(store) = store {
        databases.set_page_store(Arc::clone(store));
    }
    for database in snapshot {
        databases.insert(database);
    }
    let mut applier = Applier::default();
    let applied = read_each(disk, (first, last), |entry| {
        if cancelled.load(Ordering::Relaxed) {
            return Err("it is not needed any more".to_owned());
        }
        applier.apply(&mut databases, entry, Known::Nothing).map_err(|failure| failure.to_string())?;
        drop(databases.take_garbage());
        let spilled = store.filter(|store| store.is_behind() || store.is_full()).map(PageStore::spill);
        spilled.transpose().map(drop).map_err(|error| format!("page file: {error}"))
    });
    applied.map_err(|unread| unread.text)?;
    Ok(databases
        .iter()
        .filter(|(_, state)| !state.is_deleted())
        .map(|(_, it)| Arc::clone(&it.database))
        .collect())
}

/// The databases after the entry `last`, from the newest snapshot and the log. `None`: that snapshot has its pages in
/// the page file, too.
///
/// # Errors
/// As [`replay`], or the snapshot cannot be read.
pub(super) fn rebuild<D: Disk>(
    disk: &mut D,
    file: &PageFile,
    last: Index,
    cancelled: &AtomicBool,
) -> Result<Option<Vec<Arc<Database>>>, String> {
    let listing = Listing::new(&disk.list().map_err(|error| format!("list the data directory: {error}"))?);
    let mut databases = Vec::new();
    let mut first = Index(1);
    if let Some(files) = listing.snapshots.iter().find(|files| files.name.index <= last) {
        let pages = SnapshotPages::new(Some(file));
        let snapshot = read_snapshot(disk, files, &|image| pages.add(image)).map_err(|error| error.text)?;
        if snapshot.is_table {
            return Ok(None);
        }
        databases = pages.databases(&snapshot.databases)?;
        first = files.name.index.next();
    }
    replay(disk, databases, (first, last), Some(file.store()), cancelled).map(Some)
}
