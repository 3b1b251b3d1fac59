//! The pages of a snapshot while it is read: in memory, or, with a memory budget, in the page file.

use std::cell::Cell;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use super::check::{ReceivedDamage, check_with, database};
use crate::format::snapshot::SnapshotDatabase;
use crate::pages::{Database, Import, Page, StoredPage, Version, View};
use crate::storage::loader::LoadedSnapshot;
use crate::storage::page_file::PageFile;

/// Number of pages written between two syncs while building a page table: 32 MiB. The log is on the same
/// disk, and would wait behind one sync of gigabytes.
const UNSYNCED_PAGES: u64 = 8192;

/// Stores the pages of a snapshot as they are decoded.
#[derive(Debug)]
pub struct SnapshotPages<'a> {
    import: Option<Import>,
    /// The file, if it is to be synced from time to time.
    synced: Option<&'a PageFile>,
    count: Cell<u64>,
    /// Bytes that may stay in memory since the file has no disk space for them; `None` once a page was
    /// refused.
    spare: Cell<Option<u64>>,
}

impl<'a> SnapshotPages<'a> {
    /// `file`: for the pages, if there is a memory budget.
    pub fn new(file: Option<&PageFile>) -> Self {
        let import = file.map(|file| file.store().import());
        Self { import, synced: None, count: Cell::new(0), spare: Cell::new(Some(0)) }
    }

    /// For loading at startup. A node serves readers even on a full disk, so pages may then stay in memory,
    /// slightly beyond the budget.
    pub fn for_start(file: Option<&PageFile>) -> Self {
        let spare = file.map_or(0, |file| file.store().overflow_bytes_max());
        Self { spare: Cell::new(Some(spare)), ..Self::new(file) }
    }

    /// Whether a page was refused, since neither the file nor the memory could take it.
    pub fn has_overflowed(&self) -> bool {
        self.spare.get().is_none()
    }

    /// For pages that a page table will refer to.
    pub fn for_table(file: &'a PageFile) -> Self {
        Self { synced: Some(file), ..Self::new(Some(file)) }
    }

    /// Takes the next page.
    ///
    /// # Errors
    /// It cannot be written.
    pub fn add(&self, image: Arc<[u8]>) -> Result<StoredPage, String> {
        // Page 1 stays in memory.
        if image.starts_with(dqlite_formats::btree::header::MAGIC) {
            return Ok(image.into());
        }
        let Some(import) = &self.import else { return Ok(image.into()) };
        self.count.set(self.count.get() + 1);
        if let Some(file) = self.synced
            && self.count.get().is_multiple_of(UNSYNCED_PAGES)
        {
            file.flush()?;
        }
        import.add(Arc::clone(&image).into()).or_else(|error| {
            self.spare.set(self.spare.get().and_then(|spare| spare.checked_sub(image.len() as u64)));
            if self.has_overflowed() { Err(format!("page file: {error}")) } else { Ok(image.into()) }
        })
    }

    fn read(&self, page: &StoredPage) -> Result<Arc<[u8]>, String> {
        match (page, &self.import) {
            (StoredPage::Held(page), _) => Ok(page.shared()),
            (StoredPage::Evicted(address), Some(import)) => import.read(*address).map(Page::into_shared),
            (StoredPage::Evicted(_), None) => Err("no page file is open".to_owned()),
        }
    }

    /// As [`super::check::check`].
    ///
    /// # Errors
    /// The name of the database, and the damage.
    pub fn check(&self, snapshot: &LoadedSnapshot<StoredPage>) -> Result<(), String> {
        check_with(snapshot, &|page| self.read(page))
    }

    /// The databases of a leader's snapshot. No checksum covered them on the network, so each is checked.
    ///
    /// # Errors
    /// The name of the database, and the damage; or the check was `cancelled`.
    pub fn checked_databases(
        &self,
        found: &[SnapshotDatabase<StoredPage>],
        damage: &ReceivedDamage,
        cancelled: &AtomicBool,
    ) -> Result<Vec<Arc<Database>>, String> {
        let read = |page: &StoredPage| match cancelled.load(Ordering::Relaxed) {
            true => Err("it is not needed any more".to_owned()),
            false => self.read(page),
        };
        damage.check(found, &read)?;
        self.databases(found)
    }

    /// The databases with these pages.
    pub fn databases(&self, found: &[SnapshotDatabase<StoredPage>]) -> Result<Vec<Arc<Database>>, String> {
        found.iter().map(database).collect::<Result<Vec<_>, _>>().inspect(|databases| self.attach(databases))
    }

    /// Attaches databases that were built from these pages to the page store, so that they can read them.
    pub fn attach(&self, databases: &[Arc<Database>]) {
        if let Some(import) = &self.import {
            databases.iter().for_each(|database| import.attach(database));
        }
    }
}

/// The name and the committed version of each database.
pub fn committed<'a>(databases: impl IntoIterator<Item = &'a Arc<Database>>) -> Vec<(Vec<u8>, Version)> {
    databases.into_iter().map(|it| (it.name().to_vec(), Version::clone(&it.pin(View::Committed)))).collect()
}

/// The size of all these databases.
pub fn total_bytes(databases: &[(Vec<u8>, Version)]) -> u64 {
    databases.iter().map(|(_, version)| version.bytes()).sum()
}
