//! The program `dqlite-node`, run as its users run it.

#![allow(clippy::unwrap_used, clippy::expect_used, clippy::indexing_slicing)]

mod disk;
mod leader_search;
mod manage;
mod serve;
mod sql;
mod startup;
#[path = "../support/mod.rs"]
mod support;
mod tls;
