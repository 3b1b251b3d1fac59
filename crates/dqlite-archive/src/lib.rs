//! Continuous backup of a cluster, and the way back to any of its commits. `docs/internals/archive.md` has the format.
//!
//! An [`Archiver`] turns the events of [`dqlite_wire::follow`] into objects of a [`Store`]. An [`Archive`] turns them into
//! the same events again. Only `archiver` has a clock, only it and `read::prefetch` have threads, and only `store`,
//! `replica`, `lineage`, `archiver::live` and the page cache have I/O.

#![forbid(unsafe_code)]

mod archiver;
mod decisions;
mod format;
#[cfg(feature = "encryption")]
pub mod keys;
mod lineage;
mod log;
pub mod ownership;
mod read;
pub mod replica;
mod seeded;
pub mod store;
#[cfg(test)]
mod tests;
pub mod time;
mod write;

pub use archiver::{Archiver, ArchiverOptions, RunsIn, forget_archive};
pub use decisions::health::Notice;
pub use format::{Decrypt, Encrypt, Moment};
pub use lineage::RestoreOrigin;
pub use log::{Damage, is_archive};
pub use read::{Archive, DamagedReplay, NotKept, Place, Replay, Span, Target, Timeline};
pub use store::Store;

/// For the fuzz target: decodes any bytes as each kind of object and of payload.
#[doc(hidden)]
pub use format::decode_any;
