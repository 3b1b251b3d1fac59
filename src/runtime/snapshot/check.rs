//! Check of a snapshot's databases, before a node starts with them.
//!
//! A compressed snapshot has a checksum over its content, which shows every change. An uncompressed one of the C
//! library or of an earlier release has none: there the structure of the pages shows damage. The content of tables is not checked, even where
//! SQLite's own checks complain or another release of SQLite does not understand the schema.
//!
//! A client can damage its own database, and then all nodes have the same damage. That must not keep a node from
//! serving the other databases. So a wrong root page in the schema is only logged, and so is any damage that a leader
//! sends for the second time.

use std::cell::Cell;
use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};

use crate::base::{PageNo, lock};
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
    if snapshot.has_checksum() {
        return Ok(());
    }
    snapshot.databases.iter().try_for_each(|found| damage(found, read)?.map_or(Ok(()), Err))
}

/// The databases that were damaged in the last snapshot that a node has received.
#[derive(Clone, Debug, Default)]
pub struct ReceivedDamage(Arc<Mutex<BTreeSet<Vec<u8>>>>);

impl ReceivedDamage {
    /// Checks a leader's snapshot, which no checksum covered on the network. A database that arrives damaged twice in a
    /// row is damaged on the leader too, and is accepted.
    pub(super) fn check<P>(
        &self,
        databases: &[SnapshotDatabase<P>],
        read: &ReadPage<'_, P>,
    ) -> Result<(), String> {
        let mut damaged = Vec::new();
        for found in databases {
            damaged.extend(damage(found, read)?.map(|text| (&found.name, text)));
        }
        let names = damaged.iter().map(|(name, _)| name.to_vec()).collect();
        let before = std::mem::replace(&mut *lock(&self.0), names);
        if let Some((_, text)) = damaged.iter().find(|(name, _)| !before.contains(*name)) {
            return Err(text.clone());
        }
        damaged.iter().for_each(|(_, text)| log::warn!("{text}; the leader's copy is damaged too"));
        Ok(())
    }
}

/// The damage of a database, unless its schema explains it. An error if a page cannot be read.
fn damage<P>(found: &SnapshotDatabase<P>, read: &ReadPage<'_, P>) -> Result<Option<String>, String> {
    let unreadable = Cell::new(None);
    let read = |page: &P| read(page).inspect_err(|text| unreadable.set(Some(of(&found.name, text))));
    let checked = btree::check(&found.pages, found.page_size, &read).map_err(|text| of(&found.name, &text));
    let is_explained = checked.is_err() && btree::has_wrong_root(&found.pages, found.page_size, &read);
    unreadable.take().map_or(Ok(()), Err)?;
    match checked {
        Ok(0) => {}
        Ok(unused) => {
            log::warn!("{unused} pages of database '{}' are unused", String::from_utf8_lossy(&found.name))
        }
        Err(text) if is_explained => log::warn!("{text}; its schema names a wrong root page"),
        Err(text) => return Ok(Some(text)),
    }
    Ok(None)
}

fn of(name: &[u8], text: &str) -> String {
    format!("database '{}': {text}", String::from_utf8_lossy(name))
}
