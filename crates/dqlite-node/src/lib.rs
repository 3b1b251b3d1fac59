//! A dqlite cluster without writing a program: runs a node, and looks after a cluster from outside.
//!
//! Like every host program it uses `dqlite.h` (`library`) and the client protocol (`dqlite_wire`), nothing else.
//! `cli` has the command line; each subcommand has a module in `commands`. `docs/internals/architecture.md` has the layers.
//!
//! It is a library with a program around it, so that it can be compiled while `libdqlite` is: only the program is linked with that.

// They panic where nobody reads: see `terminal`.
#![deny(clippy::print_stderr, clippy::print_stdout)]

mod archive;
mod cli;
mod commands;
mod connect;
mod directory;
mod files;
mod library;
#[cfg_attr(all(target_os = "linux", not(feature = "portable")), path = "platform/linux.rs")]
#[cfg_attr(not(all(target_os = "linux", not(feature = "portable"))), path = "platform/portable.rs")]
mod platform;
mod server;
mod settings;
mod sources;
mod sqlite;
mod terminal;

use std::process::ExitCode;

/// The program.
pub fn main() -> ExitCode {
    cli::run(cli::environment::parse()).unwrap_or_else(|error| server::report(&error).into())
}
