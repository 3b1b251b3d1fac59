//! The formats that the library, the server and their clients share. This crate has no I/O and no dependencies.
//!
//! It is internal to dqlite: its interface changes between releases.

#![forbid(unsafe_code)]

pub mod btree;
pub mod cluster;
pub mod protocol;
pub mod scan;
pub mod settings;
pub mod text;
