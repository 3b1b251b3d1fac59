//! The API of `dqlite-embed`, as a program uses it.

#![allow(clippy::unwrap_used, clippy::indexing_slicing)]

mod alone;
mod cluster;
mod directories;
#[rustfmt::skip]
#[allow(dead_code, clippy::all, reason = "this program is only compiled")]
mod documented_api;
mod options;
mod outcomes;
mod processes;
mod reads;
mod shared_commits;
mod support;
