//! A copy on disk of a cluster's databases, which the events of [`dqlite_wire::follow`] keep up to date.
//!
//! [`DatabaseFiles`] is the plain copy: one file for each database. [`Replica`] adds a journal. With it the copy survives
//! kills, shows the pages before and after an entry, and steps back to an earlier position. Memory holds one word for
//! each page, and a few for each page of one entry.

pub mod diff;
mod digests;
mod files;
mod journal;
mod journaled;
mod view;

pub use files::DatabaseFiles;
pub use journaled::{Replica, ReplicaError, Rewind, is_same};
pub use view::{Snapshot, Step};
