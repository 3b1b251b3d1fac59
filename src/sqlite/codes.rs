//! SQLite's result codes, and the error type that carries them.

use std::fmt;

/// No error.
pub const OK: i32 = 0;
/// A generic error; the text has the details.
pub const ERROR: i32 = 1;
/// Another connection holds the write lock.
pub const BUSY: i32 = 5;
/// There is no memory.
pub const NOMEM: i32 = 7;
/// The statement was interrupted.
pub const INTERRUPT: i32 = 9;
/// The database is damaged, or its schema is malformed.
pub const CORRUPT: i32 = 11;
/// The database, or a limit on it, is full.
pub const FULL: i32 = 13;
/// A database could not be opened.
pub const CANTOPEN: i32 = 14;
/// The schema has changed under a statement.
pub const SCHEMA: i32 = 17;
/// A text or a blob is too long.
pub const TOOBIG: i32 = 18;
/// A constraint was violated.
pub const CONSTRAINT: i32 = 19;
/// The library was used wrongly, or configured too late.
pub const MISUSE: i32 = 21;
/// The authorizer refused the statement.
pub const AUTH: i32 = 23;
/// The snapshot that a transaction read is older than the last write.
pub const BUSY_SNAPSHOT: i32 = 517;
/// A foreign key stands in the way.
pub const CONSTRAINT_FOREIGNKEY: i32 = 787;
/// A page cannot be read.
pub const IOERR_READ: i32 = 266;
/// This node does not lead: `SQLITE_IOERR` with a number of dqlite's own.
pub const IOERR_NOT_LEADER: i32 = 10250;
/// This node stopped leading during a commit: `SQLITE_IOERR` with a number of dqlite's own.
pub const IOERR_LEADERSHIP_LOST: i32 = 10506;

/// The error of a failed SQLite call.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SqlError {
    /// The extended result code.
    pub code: i32,
    /// SQLite's text: bytes, since it quotes its input.
    pub message: Vec<u8>,
}

impl SqlError {
    /// An error with this code and text.
    pub fn new(code: i32, message: impl Into<Vec<u8>>) -> Self {
        Self { code, message: message.into() }
    }

    /// The code without its extension.
    pub fn primary(&self) -> i32 {
        self.code & 0xff
    }
}

impl fmt::Display for SqlError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} (SQLite code {})", String::from_utf8_lossy(&self.message), self.code)
    }
}

impl std::error::Error for SqlError {}
