//! The state of a main file's transaction.
//!
//! | State | SQLite's lock | The leader's write lock |
//! |---|---|---|
//! | `None` | none | no |
//! | `Reading`, `Undecided` | shared | no |
//! | `LockedEarly` | shared | yes |
//! | `Writing`, `Abandoned` | reserved | yes |
//! | `Ended`, `Unreadable` | reserved | no |

use super::writes::Writes;
use crate::base::program::StatementKey;

/// SQLite's lock levels, in their order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Lock {
    None,
    Shared,
    Reserved,
    /// SQLite is about to commit, or to write pages that its cache cannot hold.
    Exclusive,
}

#[derive(Debug)]
pub enum Transaction {
    None,
    Reading,
    /// The statement may ask for the write lock next.
    Undecided(StatementKey),
    /// We hold the write lock because the statement is expected to write, but SQLite has not requested it
    /// yet.
    LockedEarly,
    Writing(Writes),
    /// A write has failed, and SQLite rolls back.
    Abandoned(Writes),
    /// It has committed, or has ended without a change.
    Ended,
    /// SQLite's cached pages match no available version: the commit failed or was converted, or its version
    /// is gone.
    Unreadable,
}

impl Transaction {
    pub fn lock(&self) -> Lock {
        match self {
            Self::None => Lock::None,
            Self::Reading | Self::Undecided(_) | Self::LockedEarly => Lock::Shared,
            Self::Writing(_) | Self::Abandoned(_) | Self::Ended | Self::Unreadable => Lock::Reserved,
        }
    }

    pub fn has_write_lock(&self) -> bool {
        matches!(self, Self::LockedEarly | Self::Writing(_) | Self::Abandoned(_))
    }

    pub fn writes(&self) -> Option<&Writes> {
        if let Self::Writing(writes) | Self::Abandoned(writes) = self { Some(writes) } else { None }
    }

    /// Whether SQLite's writes can be discarded. In these states it writes only the old pages of a rollback,
    /// and zeros where the file looks too short.
    pub fn ignores_writes(&self) -> bool {
        matches!(self, Self::Abandoned(_) | Self::Unreadable)
    }
}
