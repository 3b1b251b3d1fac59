//! Reads archives, and makes the first node of a cluster from their databases.

pub mod archive;
pub mod restore;
