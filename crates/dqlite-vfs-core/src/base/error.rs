//! What SQLite is told when something fails.

use dqlite_wire::Error;

/// Codes of SQLite.
pub mod code {
    pub const ERROR: i32 = 1;
    pub const BUSY: i32 = 5;
    pub const IOERR: i32 = 10;
    pub const FULL: i32 = 13;
    pub const CANTOPEN: i32 = 14;
    pub const SCHEMA: i32 = 17;
    pub const AUTH: i32 = 23;
    /// The transaction was rolled back.
    pub const ABORT_ROLLBACK: i32 = 516;
    /// Another program has written since the transaction began: it can be run again.
    pub const BUSY_SNAPSHOT: i32 = 517;
    /// SQLite rolls back, and reports code 7.
    pub const IOERR_NOMEM: i32 = 3082;
    /// `SQLITE_IOERR_COMMIT_ATOMIC`: the transaction may have been committed. Only for embedded nodes.
    pub const IN_DOUBT: i32 = 7690;
}

/// A failure: SQLite's code, and a text. SQLite has no room for texts of a VFS: the last one is in `PRAGMA
/// dqlite_status`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct VfsError {
    pub code: i32,
    pub text: String,
}

impl VfsError {
    pub fn new(code: i32, text: impl Into<String>) -> Self {
        Self { code, text: text.into() }
    }
}

impl From<Error> for VfsError {
    fn from(error: Error) -> Self {
        let text = error.to_string();
        match error {
            // The codes of SQLite itself; those of the protocol have more bits.
            Error::Refused { code, .. } if code & 0xff != 0 && code < 1000 => {
                Self::new(i32::try_from(code).unwrap_or(code::IOERR), text)
            }
            _ => Self::new(code::IOERR, text),
        }
    }
}
