//! A dqlite cluster without writing a program: runs a node, and looks after a cluster from outside.
//!
//! Of the library it uses `dqlite::admin` and the client protocol (`dqlite_wire`), nothing else.
//! `cli` has the command line; each subcommand has a module in `commands`. `docs/internals/architecture.md` has the layers.

// They panic where nobody reads: see `terminal`.
#![deny(clippy::print_stderr, clippy::print_stdout)]

mod archive;
mod cli;
mod commands;
mod connect;
mod directory;
mod files;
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
    // Nothing here reads them, and they cost a mutex in each allocation.
    dqlite::admin::disable_memory_statistics();
    let status = cli::run(cli::environment::parse()).unwrap_or_else(|error| server::report(&error).into());
    terminal::log::finish(status != ExitCode::SUCCESS);
    status
}
