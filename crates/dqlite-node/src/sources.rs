//! Databases outside a cluster: archives, backups, and SQLite files of any origin.

pub mod backup;
pub mod import;

pub use dqlite_server::sources::{archive, restore};
