//! Data directories: power cuts, full disks, damaged files, and the calls on a directory that no node uses.

#![allow(clippy::unwrap_used, clippy::expect_used, clippy::indexing_slicing)]
#![allow(clippy::disallowed_methods, reason = "reads and damages data directories")]

#[path = "../support/mod.rs"]
mod support;

mod damage;
mod faults;
mod loader_crash;
mod offline;
mod page_file;
mod raw_snapshots;
