//! The API of `dqlite-embed`, as a program uses it.

#![allow(clippy::unwrap_used, clippy::indexing_slicing)]

mod alone;
mod cluster;
mod directories;
mod options;
mod outcomes;
mod processes;
mod reads;
#[rustfmt::skip]
#[allow(dead_code, clippy::all, reason = "a released program, which is only compiled")]
mod release_6;
mod shared_commits;
mod support;
