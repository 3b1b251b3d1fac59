//! Check of a snapshot's databases, before a node starts with them.
//!
//! A compressed snapshot has a checksum over its content, which shows every change. An uncompressed one of the C
//! library or of an earlier release has none: there the structure of the pages shows damage. The content of tables is not checked, even where
//! SQLite's own checks complain or another release of SQLite does not understand the schema.

use std::sync::Arc;

use crate::base::PageNo;
use crate::format::snapshot::SnapshotDatabase;
use crate::pages::{Database, StoredPage};
use crate::storage::loader::LoadedSnapshot;

mod btree;

use btree::ReadPage;

/// A database that shares these pages.
///
/// # Errors
/// The reason why they are not a database.
pub fn database<P: Clone + Into<StoredPage>>(found: &SnapshotDatabase<P>) -> Result<Arc<Database>, String> {
    let pages = (1..).map(PageNo).zip(found.pages.iter().cloned());
    Database::from_snapshot(&found.name, found.page_size, pages, found.n_pages)
        .map_err(|error| of(&found.name, &error.to_string()))
}

/// Checks a snapshot that no checksum covers.
///
/// # Errors
/// The name of the database, and the damage.
pub fn check(snapshot: &LoadedSnapshot) -> Result<(), String> {
    check_with(snapshot, &|image| Ok(Arc::clone(image)))
}

/// As [`check`], for pages that `read` fetches.
///
/// # Errors
/// The name of the database, and the damage.
pub fn check_with<P>(snapshot: &LoadedSnapshot<P>, read: &ReadPage<'_, P>) -> Result<(), String> {
    if snapshot.has_checksum {
        return Ok(());
    }
    snapshot.databases.iter().try_for_each(|found| check_database(found, read))
}

pub(super) fn check_database<P>(found: &SnapshotDatabase<P>, read: &ReadPage<'_, P>) -> Result<(), String> {
    let unused = btree::check(&found.pages, found.page_size, read).map_err(|text| of(&found.name, &text))?;
    if unused > 0 {
        log::warn!("{unused} pages of database '{}' have no use", String::from_utf8_lossy(&found.name));
    }
    Ok(())
}

fn of(name: &[u8], text: &str) -> String {
    format!("database '{}': {text}", String::from_utf8_lossy(name))
}
