//! Marks: the databases that need a look.

use std::collections::VecDeque;

use super::DatabaseId;

/// A sorted set of databases. It rarely has more than one element: a tree would allocate memory each time.
#[derive(Debug, Default)]
pub(super) struct Marks(pub(super) VecDeque<DatabaseId>);

impl Marks {
    pub(super) fn insert(&mut self, db: DatabaseId) {
        if let Err(at) = self.0.binary_search(&db) {
            self.0.insert(at, db);
        }
    }

    pub(super) fn remove(&mut self, db: &DatabaseId) {
        if let Ok(at) = self.0.binary_search(db) {
            self.0.remove(at);
        }
    }

    pub(super) fn first(&self) -> Option<DatabaseId> {
        self.0.front().copied()
    }

    pub(super) fn pop_first(&mut self) -> Option<DatabaseId> {
        self.0.pop_front()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn clear(&mut self) {
        self.0.clear();
    }
}
