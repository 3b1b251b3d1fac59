//! Databases outside a cluster: archives, backups, and SQLite files of any origin.

pub mod archive;
pub mod backup;
pub mod import;
pub mod restore;
