//! The decoder against SQLite's own view of the same databases.

#![allow(clippy::unwrap_used, clippy::expect_used, clippy::indexing_slicing)]

mod damage;
mod followed;
mod fuzz;
mod mirror;
mod random;
mod traps;
