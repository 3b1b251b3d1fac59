//! The decoder against SQLite's own view of the same databases.
//!
//! `DQLITE_TEST_CHANGES_SEEDS` sets how many seeds the random tests run, and `DQLITE_TEST_CHANGES_FROM` the first.

#![allow(clippy::unwrap_used, clippy::expect_used, clippy::indexing_slicing)]

mod damage;
mod followed;
mod fuzz;
mod mirror;
mod random;
mod traps;

fn seeds(usual: u64) -> std::ops::Range<u64> {
    let number = |name: &str| std::env::var(name).ok().map(|text| text.parse::<u64>().unwrap());
    let first = number("DQLITE_TEST_CHANGES_FROM").unwrap_or(0);
    first..first + number("DQLITE_TEST_CHANGES_SEEDS").unwrap_or(usual)
}
