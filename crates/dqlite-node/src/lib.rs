//! The program `dqlite-node`: runs a node, and administers a cluster from outside.
//!
//! The node itself is in `dqlite_server`. Of the library this uses `dqlite::admin` and the client protocol (`dqlite_wire`), nothing else.
//! `cli` has the command line; each subcommand has a module in `commands`.
//!
//! Each module imports only those above it in this table, and no command imports another:
//!
//! | Module | Job |
//! |---|---|
//! | `terminal` | output, the log, progress bars, cancellation by signals |
//! | `sqlite` | SQLite files outside a cluster |
//! | `sources` | backups and SQLite files, as commands read and write them |
//! | `connect` | how commands reach a cluster |
//! | `service` | the process around a node: signals, limits, systemd, the exit status |
//! | `commands` | one module for each subcommand, or for a pair of them |
//! | `cli` | parsing, options from the environment, dispatch |

// The print macros panic on a closed pipe. Use `terminal` instead.
#![deny(clippy::print_stderr, clippy::print_stdout)]

mod cli;
mod commands;
mod connect;
mod service;
mod sources;
mod sqlite;
mod terminal;

use std::process::ExitCode;

use dqlite_server::{archive, directory, files, platform, server, settings};

/// The program.
pub fn main() -> ExitCode {
    // Nothing here reads SQLite's memory statistics, and they cost a mutex lock in each allocation.
    dqlite::admin::disable_memory_statistics();
    terminal::install();
    let status = cli::run(cli::environment::parse()).unwrap_or_else(|error| service::report(&error).into());
    terminal::log::finish(status != ExitCode::SUCCESS);
    status
}
