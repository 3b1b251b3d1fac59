//! `PRAGMA delete_database`. SQLite tells a VFS nothing of savepoints, so the PRAGMA writes a random mark as the user
//! version. A commit that still has the mark deletes the database.

use super::{Answer, Lock, MainFile, Writes, field, header};
use crate::trouble::{self, Trouble, code};

impl MainFile {
    pub(super) fn request_deletion(&mut self) -> Result<Answer, Trouble> {
        if self.lock < Lock::Reserved {
            let text = "PRAGMA delete_database must be run in a write transaction. Use BEGIN IMMEDIATE to start one.";
            return Err(Trouble::new(code::ERROR, text));
        }
        let random = getrandom::u32().map_err(|_| Trouble::new(code::IOERR, "no random numbers"))?;
        // Positive for SQLite, and not the version that a rollback would leave.
        let (stored, mark) = (field(self.stored_image(1)?, header::USER_VERSION), random >> 1);
        Ok(Answer::SetUserVersion(*self.deletion_mark.get_or_insert(mark ^ u32::from(mark == stored))))
    }

    /// Whether committing these pages means a deletion. Other changes would be lost with it, so they fail the commit.
    pub(super) fn is_deletion(&self, writes: &Writes) -> Result<bool, Trouble> {
        let is_marked =
            |mark| writes.pages.get(&1).is_some_and(|first| field(first, header::USER_VERSION) == mark);
        let deletes = self.deletion_mark.is_some_and(is_marked);
        if deletes && writes.pages.len() > 1 {
            let text = "PRAGMA delete_database must be the only statement run in the transaction.";
            trouble::print(text);
            return Err(Trouble::new(code::ERROR, text));
        }
        Ok(deletes)
    }
}
