//! What a connection asks before it reuses statements, or moves its transaction to the newest version.

use super::Database;
use crate::pages::{ReadCheck, Version, View, WriteLockError, WriterId};

impl Database {
    /// What happens to overtaken transactions.
    pub fn read_check(&self) -> ReadCheck {
        self.read_check.get().copied().unwrap_or_default()
    }

    /// Sets [`Self::read_check`] once, before any client opens the database.
    pub fn set_read_check(&self, check: ReadCheck) {
        self.read_check.get_or_init(|| check);
    }

    /// The schema cookie of the version that [`Self::pin`] would return.
    pub fn schema_cookie(&self, view: View) -> u32 {
        let chain = self.chain();
        match view {
            View::Committed => chain.committed().schema_cookie(),
            View::Head => chain.head().schema_cookie(),
        }
    }

    /// Whether a connection that pinned `pinned` would get the write lock now.
    pub fn check_reserve(&self, who: WriterId, pinned: &Version) -> Result<(), WriteLockError> {
        self.chain().check_reserve(who, pinned)
    }
}
