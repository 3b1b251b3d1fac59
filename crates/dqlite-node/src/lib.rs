//! A dqlite cluster without writing a program: runs a node, and looks after a cluster from outside.
//!
//! Like every host program it uses `dqlite.h` (`library`) and the client protocol (`dqlite_wire`), nothing else.
//! `cli` has the command line; each subcommand has a module of its own with `Options` and `run`.
//!
//! It is a library with a program around it, so that it can be compiled while `libdqlite` is: only the program is linked with that.

// They panic where nobody reads: see `stdio`.
#![deny(clippy::print_stderr, clippy::print_stdout)]

mod addresses;
mod archive;
mod backup;
mod cancel;
mod certificate;
mod changes;
mod cli;
mod connect;
mod database_name;
mod environment;
mod export;
mod files;
mod identity;
mod import;
mod library;
mod load;
mod manual;
mod members;
mod offline;
#[cfg_attr(all(target_os = "linux", not(feature = "portable")), path = "platform/linux.rs")]
#[cfg_attr(not(all(target_os = "linux", not(feature = "portable"))), path = "platform/portable.rs")]
mod platform;
mod progress;
mod restore;
mod serve;
mod sql;
mod sqlite;
mod status;
mod stdio;
mod text_file;
mod tls;

use std::process::ExitCode;

/// The program.
pub fn main() -> ExitCode {
    cli::run(environment::parse()).unwrap_or_else(|error| serve::report(&error).into())
}
