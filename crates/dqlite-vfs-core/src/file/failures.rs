//! What a main file has told SQLite of its failures, for `PRAGMA dqlite_status` and `PRAGMA dqlite_last_code`.

use super::siblings::Siblings;
use super::transaction::{Lock, Transaction};
use crate::base::error::{VfsError, code};

#[derive(Default)]
pub struct Failures {
    /// The reason of the last failure, or a notice.
    text: String,
    /// That failure has ended the open transaction: later ones follow from it.
    is_final: bool,
    siblings: Siblings,
}

impl Failures {
    pub fn text(&self) -> &str {
        &self.text
    }

    pub fn siblings(&mut self) -> &mut Siblings {
        &mut self.siblings
    }

    pub fn note_begin(&mut self) {
        self.is_final = false;
    }

    pub fn set_notice(&mut self, text: String) {
        self.text = text;
    }

    /// Returns the code for SQLite.
    pub fn report(&mut self, error: &VfsError, transaction: &Transaction) -> i32 {
        // SQLite repeats the statement, and the program learns nothing of it.
        if error.code == code::SCHEMA {
            return error.code;
        }
        let is_writing = transaction.lock() == Lock::Reserved;
        let reported = if is_writing && self.siblings.has_committed() { code::IN_DOUBT } else { error.code };
        self.siblings.note_failure(reported, self.is_final);
        if !self.is_final {
            error.text.clone_into(&mut self.text);
            self.is_final = reported & 0xff != code::BUSY || transaction.ignores_writes();
        }
        reported
    }
}
