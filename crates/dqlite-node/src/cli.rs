//! The command line. Without a subcommand the program serves.

pub mod environment;

use std::process::ExitCode;

use clap::{CommandFactory, Parser, Subcommand};

use crate::commands::{
    archive, backup, cancel, certificate, changes, check, confirm, export, history, load, manual, members,
    recover, renumber, restore, sql, status, top, verify,
};
use crate::{server, service, terminal};

/// Run and administer a dqlite cluster
#[derive(Parser)]
#[command(name = "dqlite-node", version = version(""), long_version = long_version(), args_conflicts_with_subcommands = true)]
pub struct Cli {
    #[command(subcommand)]
    command: Option<Command>,
    #[command(flatten)]
    serve: server::Options,
}

#[derive(Subcommand)]
enum Command {
    /// Run SQL on a database: statements, a script, or a shell
    Sql(sql::Options),
    /// Show the members, the leader and any problems
    Status(status::Options),
    /// Show active connections, locks and the costliest statements
    Top(top::Options),
    /// Stop a connection's statement, and roll its transaction back
    Cancel(cancel::Options),
    /// Compare the replicas, and read their files back
    Verify(verify::Options),
    /// Write a database to an SQLite file, or all to a directory
    Backup(backup::Options),
    /// Store every commit in a directory or S3, until stopped
    Archive(archive::Options),
    /// List what an archive can restore
    History(history::Options),
    /// Make a cluster the owner of an archive
    ///
    /// Restores then take this cluster's timeline, and the cluster is no longer degraded for that reason.
    Confirm(confirm::Options),
    /// Create a new cluster from a backup, an archive, or SQLite files
    Restore(restore::Options),
    /// Create or replace a database from an SQLite file
    ///
    /// This is one transaction of the running cluster.
    Load(load::Options),
    /// Write a database of a stopped node or an archive to a file
    ///
    /// The result is an SQLite file. No cluster has to run.
    Export(export::Options),
    /// Print the rows that each commit changes, as JSON lines
    Changes(changes::Options),
    /// Inspect the directory of a stopped node
    ///
    /// Shows its contents, any damage, and what a start would lose. Nothing is changed.
    Check(check::Options),
    /// Make a node the only member, when a majority is lost for good
    ///
    /// Stop all nodes first. Writes that only the lost nodes had are lost.
    Recover(recover::Options),
    /// Give the members of a stopped cluster new addresses
    ///
    /// Run it on every node.
    Renumber(renumber::Options),
    /// Remove a node from the cluster
    Remove(members::Remove),
    /// Make another node the leader
    Transfer(members::Transfer),
    /// Create a CA, and certificates and keys for machines and clients
    Certificate(certificate::Options),
    /// Print completions for a shell
    Completion(manual::Completion),
    /// Write the manual pages
    Manual(manual::Manual),
}

/// The version, including that of the built-in library, which has the same number.
fn long_version() -> String {
    version(&format!(" (libdqlite {})", dqlite_formats::protocol::C_API_VERSION))
}

/// The release comes last, since scripts read the fields before it.
fn version(library: &str) -> String {
    format!(
        "{}{library} release {}",
        dqlite_formats::protocol::C_API_VERSION,
        dqlite_formats::protocol::RELEASE
    )
}

/// Runs what the command line asks for. An error is one sentence for the user.
pub fn run(cli: Cli) -> anyhow::Result<ExitCode> {
    match cli.command {
        None => service::run(&cli.serve),
        Some(command) => match command {
            Command::Sql(options) => sql::run(&options),
            Command::Status(options) => status::run(&options),
            Command::Top(options) => top::run(&options),
            Command::Cancel(options) => cancel::run(&options),
            Command::Verify(options) => verify::run(&options),
            Command::Backup(options) => backup::run(&options),
            Command::Archive(options) => {
                terminal::queue_messages();
                archive::run(&options)
            }
            Command::History(options) => history::run(&options),
            Command::Confirm(options) => confirm::run(&options),
            Command::Restore(options) => restore::run(&options),
            Command::Load(options) => load::run(&options),
            Command::Export(options) => export::run(&options),
            Command::Changes(options) => changes::run(&options),
            Command::Check(options) => check::run(&options),
            Command::Recover(options) => recover::run(&options),
            Command::Renumber(options) => renumber::run(&options),
            Command::Remove(options) => members::remove(&options),
            Command::Transfer(options) => members::transfer(&options),
            Command::Certificate(options) => certificate::run(&options),
            Command::Completion(options) => manual::complete(&options, Cli::command()),
            Command::Manual(options) => manual::write(&options, environment::documented(Cli::command())),
        },
    }
}
