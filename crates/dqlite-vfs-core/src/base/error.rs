//! The errors that the VFS reports to SQLite, and what they mean for a transaction.

use dqlite_wire::Error;

/// SQLite's result codes.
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
    /// `SQLITE_IOERR_FSYNC`: an earlier write has failed, and the program may not have seen that. A code that asks for a
    /// retry would hide the loss again.
    pub const EARLIER_WRITE: i32 = 1034;
    /// SQLite rolls back, and reports code 7.
    pub const IOERR_NOMEM: i32 = 3082;
    /// `SQLITE_IOERR_COMMIT_ATOMIC`: the transaction may have been committed.
    pub const IN_DOUBT: i32 = 7690;
}

/// An SQLite result code and a message. A VFS cannot pass messages to SQLite, so `PRAGMA dqlite_status` shows
/// the last one.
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
            // Pass on only SQLite's own codes. Those that the protocol adds are larger.
            Error::Refused { code, .. } if code & 0xff != 0 && code < 1000 => {
                Self::new(i32::try_from(code).unwrap_or(code::IOERR), text)
            }
            _ => Self::new(code::IOERR, text),
        }
    }
}

/// What became of a transaction that failed. It does not cover ordinary files that the transaction also wrote, or
/// earlier statements of a batch outside a transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum Outcome {
    /// It was not committed, and may succeed if it is rolled back and run again. Limit the attempts.
    Retry,
    /// The commit was sent, but no leader has reported its result; or only some attached databases have
    /// committed. Running it again may apply it twice.
    MayHaveCommitted,
    /// It failed as it would on a file, for example on a constraint or a full disk. Or it did not run, because the
    /// connection's previous write has failed in a call whose result bindings discard.
    Failed,
}

impl Outcome {
    /// Classifies SQLite's **extended** result code. Where a binding hides that, `PRAGMA dqlite_last_code` returns it.
    pub fn of(extended_code: i32) -> Self {
        match extended_code {
            code::IN_DOUBT => Self::MayHaveCommitted,
            code::IOERR | code::ABORT_ROLLBACK => Self::Retry,
            other if other & 0xff == code::BUSY => Self::Retry,
            _ => Self::Failed,
        }
    }
}
