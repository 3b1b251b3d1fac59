//! What a main file has told SQLite of its failures, for `PRAGMA dqlite_status` and `PRAGMA dqlite_last_code`.

use super::siblings::Siblings;
use crate::base::error::{VfsError, code};

#[derive(Default)]
pub struct Failures {
    /// The reason of the last failure, or a notice.
    text: String,
    /// That failure has ended the open transaction: later ones follow from it.
    is_final: bool,
    /// A failure that SQLite had no way to report: the next transaction fails with it.
    unreported: Option<VfsError>,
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

    pub fn postpone(&mut self, error: VfsError) {
        self.unreported = Some(error);
    }

    pub fn check_postponed(&mut self) -> Result<(), VfsError> {
        self.unreported.take().map_or(Ok(()), Err)
    }

    /// Returns the code for SQLite.
    pub fn report(&mut self, error: &VfsError, is_writing: bool) -> i32 {
        let reported = if is_writing && self.siblings.has_committed() { code::IN_DOUBT } else { error.code };
        self.siblings.note_failure(reported, self.is_final);
        if !self.is_final {
            (self.text, self.is_final) = (error.text.clone(), reported & 0xff != code::BUSY);
        }
        reported
    }
}
