//! The multi-version page store of one database.
//!
//! A [`Version`] is one immutable state of a database: its pages in a radix tree of shared nodes. A
//! [`Database`] holds the committed version and the speculative ones after it, and grants the one write lock.
//! It turns finished transactions into the page images of log entries, and applies transactions from the log.
//!
//! Invariants:
//! * The pages of a version never change once another thread can reach it.
//! * `committed` only moves forward; speculative versions form a chain from it to `head`, without gaps.
//! * At most one connection holds the write lock, and it has pinned `head`.
//! * A change counter shown to SQLite stands for one content for the life of the process.
//! * Groups are proposed in the order of their versions.
//! * Applying the groups in another store gives equal bytes.
//! * Page 1 as stored has the header that other nodes expect.
//!
//! This module uses no SQLite, no time, no disk and no network. Every method takes one short mutex at most.

mod btree;
mod chain;
mod changes;
mod commit_ids;
mod content;
mod database;
mod entry_shape;
mod freelist;
mod garbage;
mod group;
mod page;
pub mod page1;
mod pins;
mod recent;
mod repair;
mod staged;
mod store;
mod tree;
mod version;

#[cfg(test)]
mod tests;

pub use changes::Changes;
pub use commit_ids::CommitOutcome;
pub use content::content_digest;
pub use database::{CommittedVersion, Database, FirstPageUse, ReplacedVersions};
pub use freelist::Freelist;
pub use garbage::Garbage;
pub use group::Group;
pub use page::Page;
pub use pins::{Pin, PinCost, Pinned};
pub use repair::DamagedPage;
pub use staged::StagedPages;
#[cfg(test)]
#[cfg(feature = "test-doubles")]
pub use store::memory_file::{MemoryFile, evicting};
pub use store::{
    CacheShare, FailedRead, Import, MemoryBudget, PageDamage, PageError, PageEvent, PageIo, PageScrub,
    PageStats, PageStore, PageUsage, RetainedSlots, StoredPage,
};
pub use version::{PageRef, Version, prefetched_at};

use std::fmt;

use crate::base::{NodeId, PageNo};

/// The largest page number that a log entry may hold.
pub const PAGE_NO_MAX: u32 = (1 << 31) - 1;

/// The page that holds SQLite's lock bytes in ordinary files: never written, never replicated.
pub fn pending_page(page_size: u32) -> PageNo {
    PageNo(dqlite_formats::btree::header::pending_page(page_size))
}

/// One SQLite connection, as a possible holder of the write lock.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Hash)]
pub struct WriterId(pub u64);

impl WriterId {
    /// IDs from here on are those of readers in the node's process, which are not clients.
    pub const FIRST_LOCAL: Self = Self(1 << 63);
}

/// What happens to a transaction if another one commits between its first read and its first write.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ReadCheck {
    /// It is refused if it has run a query, as by the C library.
    Off,
    /// It continues if what it has read is unchanged in the newest version.
    #[default]
    On,
    /// It always continues: a seeded bug.
    Skipped,
}

/// The version that a new transaction pins.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum View {
    /// The newest one that a majority has stored.
    Committed,
    /// The newest finished transaction, even when its entry is not committed yet.
    Head,
}

/// The reason why a transaction may not begin to write, or not commit.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum CommitDenied {
    /// This node is not the leader.
    NotLeader,
    /// This node was the leader when the transaction began, and is not any more.
    LeadershipLost,
    /// The disk is full.
    Full,
    /// The disks of too many followers are full.
    FollowersFull,
    /// The log cannot be written, since the process has no free file descriptors.
    NoDescriptors,
    /// The transaction is larger than one log entry, and a member takes none in parts.
    TooLarge { max: u64, member: NodeId },
    /// The database would grow by more unwritten pages than the written ones can list as free.
    Unwritten { found: u64, max: u64 },
    /// The database came from a snapshot with pages of 65,536 bytes, which no log entry can carry.
    PageSize,
    /// This node's copy of the database is damaged, and not repaired yet.
    Damaged,
}

impl fmt::Display for CommitDenied {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NotLeader => write!(f, "not leader"),
            Self::LeadershipLost => write!(f, "leadership lost"),
            Self::Full => write!(f, "database or disk is full"),
            Self::FollowersFull => write!(f, "database or disk is full on other nodes"),
            Self::Damaged => write!(f, "the database is damaged on this node: run dqlite-node verify"),
            Self::NoDescriptors => write!(f, "the node's process has no free file descriptors"),
            Self::Unwritten { found, max } => {
                write!(f, "expected at most {max} new pages that are not written, found {found}")
            }
            Self::PageSize => f.write_str(
                "the database is read-only: expected pages of at most 32768 bytes, found 65536; load a backup of it \
                 under another name",
            ),
            Self::TooLarge { max, member } => write!(
                f,
                "transaction too large: expected at most {max} bytes of changed pages, found more than that: member \
                 {member} runs the C library or release 11; upgrade that member, or change the rows in several \
                 transactions"
            ),
        }
    }
}

impl CommitDenied {
    /// Whether the log accepts no entries for now, so that the same write may succeed later.
    pub fn is_shortage(self) -> bool {
        matches!(self, Self::Full | Self::FollowersFull | Self::NoDescriptors)
    }

    /// The extended SQLite result code.
    pub fn code(self) -> i32 {
        match self {
            Self::NotLeader => 10_250,
            Self::LeadershipLost => 10_506,
            Self::Full
            | Self::FollowersFull
            | Self::NoDescriptors
            | Self::TooLarge { .. }
            | Self::Unwritten { .. } => 13,
            Self::PageSize => 8,
            Self::Damaged => 266,
        }
    }
}

/// The reason why the write lock was refused.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum WriteLockError {
    /// Another connection holds the lock, or is next in line for it.
    Busy,
    /// The pinned version is not the newest any more.
    Stale,
    /// No client may write here now.
    Denied(CommitDenied),
}

impl WriteLockError {
    /// The extended SQLite result code.
    pub fn code(self) -> i32 {
        match self {
            Self::Busy => 5,
            Self::Stale => 517,
            Self::Denied(denied) => denied.code(),
        }
    }
}

/// The reason why pages from the log or from a snapshot are refused.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ApplyError {
    /// Finished local transactions are neither committed nor discarded yet.
    Speculation { transactions: usize },
    /// There is no page.
    Empty,
    /// A page has the wrong size.
    PageSize {
        /// The database's page size.
        expected: u32,
        /// The length of the image.
        found: usize,
    },
    /// The page number is 0, too large, or that of SQLite's lock-byte page.
    PageNumber { found: u32 },
    /// Page 1 has an impossible page count.
    PageCount {
        found: u32,
        /// The number of pages in the transaction.
        pages: usize,
    },
    /// Page 1 is in a part of a transaction, and not in the entry that commits it.
    StagedFirstPage,
    /// A required page is missing.
    Missing { page: u32 },
}

impl fmt::Display for ApplyError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Speculation { transactions } => {
                write!(f, "expected no unreplicated transaction, found {transactions}")
            }
            Self::Empty => write!(f, "expected at least one page, found none"),
            Self::PageSize { expected, found } => {
                write!(f, "expected a page of {expected} bytes, found {found}")
            }
            Self::PageNumber { found } => {
                write!(
                    f,
                    "expected a page number from 1 to {PAGE_NO_MAX}, not of the lock page, found {found}"
                )
            }
            Self::PageCount { found, pages } => {
                write!(f, "page 1 says that the database has {found} pages, and comes with {pages} pages")
            }
            Self::StagedFirstPage => write!(f, "expected page 1 in the last entry, found it in a part"),
            Self::Missing { page } => write!(f, "expected page {page}, found none"),
        }
    }
}

impl std::error::Error for ApplyError {}
