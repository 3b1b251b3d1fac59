//! Ids of prepared statements: always the lowest free one, from 0.

use std::collections::BTreeSet;

use crate::base::limits::PREPARED_STATEMENTS_MAX;

/// The ids in use.
#[derive(Debug, Default)]
pub(super) struct Statements {
    /// All ids from here on are unused.
    end: u32,
    /// Free ids below `end`.
    holes: BTreeSet<u32>,
}

impl Statements {
    /// The id of the next statement; `None` while the most statements are in use.
    pub(super) fn next_id(&self) -> Option<u32> {
        self.holes.first().copied().or((self.end < PREPARED_STATEMENTS_MAX).then_some(self.end))
    }

    /// Marks `id`, which [`Statements::next_id`] returned, as used.
    pub(super) fn take(&mut self, id: u32) {
        if !self.holes.remove(&id) {
            self.end = self.end.max(id.saturating_add(1));
        }
    }

    /// Whether a statement has this id.
    pub(super) fn is_live(&self, id: u32) -> bool {
        id < self.end && !self.holes.contains(&id)
    }

    /// Frees the id of a statement.
    pub(super) fn free(&mut self, id: u32) {
        self.holes.insert(id);
    }
}
