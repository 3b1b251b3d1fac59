//! Outcome of a failed transaction on an embedded node's database, by SQLite's extended result code.

use crate::base::error::code;

/// What became of a transaction that failed. It does not cover ordinary files that the transaction also wrote, or
/// earlier statements of a batch outside a transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum Outcome {
    /// It was not committed, and may succeed if it is rolled back and run again. Limit the attempts.
    Retry,
    /// The commit was sent, and no leader has told its result; or only some attached databases have committed.
    /// Running it again may apply it twice.
    MayHaveCommitted,
    /// It failed as it would on a file, for example on a constraint or a full disk.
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
