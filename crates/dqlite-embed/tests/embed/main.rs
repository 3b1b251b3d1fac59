//! The API of `dqlite-embed`, as a program uses it.

#![allow(clippy::unwrap_used, clippy::indexing_slicing)]

mod alone;
mod cluster;
mod directories;
mod outcomes;
mod processes;
mod reads;
mod support;
