//! A dqlite node inside a Rust program.

// The process belongs to the program.
#![deny(clippy::exit, clippy::print_stderr, clippy::print_stdout)]

// For `dqlite-node` alone. These modules change in any release.
#[doc(hidden)]
pub mod archive;
#[doc(hidden)]
pub mod connect;
#[doc(hidden)]
pub mod directory;
#[doc(hidden)]
pub mod files;
#[doc(hidden)]
#[cfg_attr(all(target_os = "linux", not(feature = "portable")), path = "platform/linux.rs")]
#[cfg_attr(not(all(target_os = "linux", not(feature = "portable"))), path = "platform/portable.rs")]
pub mod platform;
#[doc(hidden)]
pub mod server;
#[doc(hidden)]
pub mod settings;
#[doc(hidden)]
pub mod sources;
#[doc(hidden)]
pub mod terminal;
