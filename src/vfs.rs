//! SQLite's files, over [`crate::pages`]: the main database is a pinned version and a private write set;
//! journals and temporary files are memory that spills to an unlinked file.
//!
//! SQLite runs in rollback-journal mode: taking the SHARED lock pins a version, RESERVED takes the write lock, and the
//! file control at the commit point publishes. There is no write-ahead log, no shared memory and no checkpoint; nothing
//! is ever synced here, since durability comes from the Raft log.
//!
//! `raw` and `register` hold the C side: pointers become references there and panics stop there. The other
//! files are safe code. Nothing here touches SQLite before `register` is called.

mod client_file;
mod control;
mod erasure;
mod journal;
mod lending;
mod main_file;
mod raw;
mod read_ahead;
mod read_set;
mod register;
mod temp;
mod visits;
mod write_set;

#[cfg(test)]
mod tests;

pub use client_file::{ClientFile, CommitError, add_images};
pub use control::{Control, Staged, set_read_hook, set_yield_hook, while_staging, with_binding};
pub use read_ahead::allow_read_ahead;
pub use read_set::ReadSet;
pub use register::{VFS_NAME, register};
pub use temp::chunks::{free_chunks, keeping_chunks};
pub use temp::{TempFallback, limit_undo_memory, unlinked_file};
