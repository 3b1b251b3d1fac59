//! What the library, the server and their clients need from the operating system.
//!
//! This crate is internal to dqlite: its interface changes between releases.

pub mod access;
pub mod dial;
pub mod mutex;
pub mod platform;
pub mod resolver;
pub mod threads;
