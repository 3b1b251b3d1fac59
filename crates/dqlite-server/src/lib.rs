//! The running server, which `dqlite-node` and `dqlite-embed` share: options, the data directory, the network and the
//! hosted archiver.
//!
//! This crate is internal, and changes in any release. Programs use `dqlite-embed`.
//!
//! It leaves signals, the exit and the standard error to the program, through the traits `Process` and `Sink`.
//! Each module imports only those above it in this table:
//!
//! | Module | Job |
//! |---|---|
//! | `files` | atomic replacement, and text files in any encoding |
//! | `messages` | messages and progress, for the `log` crate or a `Sink` |
//! | `settings` | a node's options, from the command line, variables and files |
//! | `directory` | the data directory of a stopped node |
//! | `error` | the typed errors that `dqlite-embed` exports |
//! | `archive` | locations and options of continuous backup |
//! | `sources` | replay of an archive into a new node |
//! | `connect` | a cluster through local access |
//! | `health` | the verdict on a cluster, for `status` and for embedded nodes |
//! | `server` | the running node: network, peers, the hosted archiver |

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
