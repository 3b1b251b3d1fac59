//! The running server, which `dqlite-node` and `dqlite-embed` share: options, the data directory, the network and the
//! hosted archiver.
//!
//! This crate is internal, and changes in any release. Programs use `dqlite-embed`.

// The process belongs to the program.
#![deny(clippy::print_stderr, clippy::print_stdout)]

pub mod archive;
pub mod connect;
pub mod directory;
pub mod error;
pub mod files;
pub mod health;
pub mod messages;
pub mod refusal;
pub mod server;
pub mod settings;
pub mod sources;

pub use dqlite_os::platform;
