//! Makes the first node of a new cluster from a backup, or from SQLite files of any origin.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use anyhow::{Context, bail, ensure};
use clap::Args;

use crate::cancel::until_signal;
use crate::library::offline::OfflineNode;
use crate::serve::check_address;
use crate::serve::directory::{Restoration, keep_only_member};
use crate::serve::settings::Settings;
use crate::stdio::{print, print_error};
use crate::{database_name, library, sqlite};

/// The id that go-dqlite gives the first node of each cluster.
const FIRST_ID: u64 = 3_297_041_220_608_546_238;

#[derive(Args)]
pub struct Options {
    /// The directory for the new cluster's first node; it must be empty, and is created if missing
    #[arg(long, value_name = "DIR", required = true)]
    new: PathBuf,
    /// The address at which other nodes and clients reach the node
    #[arg(long, value_name = "HOST:PORT")]
    address: String,
    /// For databases larger than memory: the memory budget for their pages in MiB, during the restore and when the node
    /// runs
    #[arg(long, value_name = "MIB")]
    memory: Option<u32>,
    /// A directory that `dqlite-node backup --all` made, or databases with their SQLite files: app=app.db
    #[arg(value_name = "DIR|NAME=FILE", required = true)]
    from: Vec<String>,
}

/// A database to restore.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Source {
    name: String,
    path: PathBuf,
    /// It is part of a backup of all databases. A client may have damaged it in the old cluster, which must not keep the
    /// others from being restored.
    is_of_backup: bool,
}

pub fn run(options: &Options) -> anyhow::Result<ExitCode> {
    check_address(&options.address)?;
    options.memory.map(library::set_memory).transpose()?;
    let databases = databases(&options.from)?;
    let (target, place) = (&options.new, options.new.display());
    let made = Restoration::begin(target)?;
    // Says whether a node can be there at all.
    OfflineNode::new(FIRST_ID, &options.address, target)?;
    let (directory, address, count) =
        (made.unfinished().to_owned(), options.address.clone(), databases.len());
    until_signal(move || restore(&directory, &address, &databases))?;
    if options.memory.is_some() {
        Settings { memory: options.memory, ..Settings::default() }.keep(made.unfinished())?;
    }
    made.finish()?;
    print(format_args!(
        "{count} databases; start the node with --data {place}, and --cert and --key if it uses TLS"
    ))?;
    Ok(ExitCode::SUCCESS)
}

/// The names of the databases, and their files.
fn databases(from: &[String]) -> anyhow::Result<Vec<Source>> {
    let mut databases = Vec::new();
    for source in from {
        if Path::new(source).is_dir() {
            let before = databases.len();
            for file in fs::read_dir(source).with_context(|| source.clone())? {
                let (name, path) = database_name::from_path(file?.path()).with_context(|| source.clone())?;
                databases.push(Source { name, path, is_of_backup: true });
            }
            ensure!(databases.len() > before, "{source}: a backup expected, found an empty directory");
        } else if let Some((name, path)) = source.split_once('=') {
            databases.push(Source { name: name.to_owned(), path: path.into(), is_of_backup: false });
        } else {
            bail!(
                "{source}: a directory with a backup expected, or the name of a database and its file: app={source}"
            );
        }
    }
    databases.sort();
    Ok(databases)
}

fn restore(target: &Path, address: &str, databases: &[Source]) -> anyhow::Result<()> {
    let mut node = OfflineNode::new(FIRST_ID, address, target)?;
    // On the disk that needs room for the databases anyway.
    let mode = Permissions::from_mode(0o700);
    let copies = tempfile::Builder::new().prefix(".copies.").permissions(mode).tempdir_in(target)?;
    let mut closed = Vec::new();
    for (number, Source { name, path, is_of_backup }) in databases.iter().enumerate() {
        if let Some(damage) = sqlite::find_damage(path)? {
            let text = format!("{}: the database is damaged: {damage}", path.display());
            ensure!(*is_of_backup, text);
            print_error(format_args!("dqlite-node: {text}; it is restored as it is"));
        }
        let copy = copies.path().join(number.to_string());
        sqlite::copy(path, &copy)?;
        closed.push((name.clone(), copy));
    }
    node.restore(&closed)?;
    copies.close()?;
    keep_only_member(target, FIRST_ID, address)
}
