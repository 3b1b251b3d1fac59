//! Makes the first node of a new cluster from a backup, an archive, or SQLite files of any origin.

mod sources;

use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use anyhow::ensure;
use clap::Args;
use dqlite::admin::restore::DatabaseFile;
use dqlite::admin::{NodeId, SettingValues, node_id};
use dqlite_archive::{Archive, Target};

use self::sources::{Source, Sources, databases};
use crate::directory::offline;
use crate::directory::restoration::Restoration;
use crate::settings::addresses::check_address;
use crate::settings::{Settings, variables};
use crate::sources::archive::{Access, Choice};
use crate::sources::import::{AS_IT_IS, Flaw, Import};
use crate::sources::restore::{Prepared, replay, write_node};
use crate::terminal::cancel::until_signal;
use crate::terminal::print;
use crate::terminal::progress::Progress;

/// The address that LXD and Incus give their node while they are not in a cluster.
const UNCLUSTERED_ADDRESS: &str = "1";

#[derive(Args)]
pub struct Options {
    /// The directory for the new cluster's first node; it is created if missing, and must have no files of a node
    #[arg(long, value_name = "DIR", required = true)]
    new: PathBuf,
    /// The address at which other nodes and clients reach the node
    #[arg(long, value_name = "HOST:PORT")]
    address: String,
    /// The node's ID, for a program that stores it outside the directory, as LXD and Incus do [default: a new one]
    #[arg(long, value_parser = clap::value_parser!(u64).range(1..=u64::MAX))]
    id: Option<u64>,
    /// For databases larger than memory: the memory budget for their pages in MiB, during the restore and when the node
    /// runs
    #[arg(long, value_name = "SIZE", value_parser = |text: &str| dqlite_formats::settings::MEMORY_MIB.parse_option(text))]
    memory: Option<u32>,
    /// A directory that `dqlite-node backup --all` made (after --keep, the newest backup in it), or databases with their SQLite files: app=app.db
    #[arg(value_name = "DIR|NAME=FILE", required_unless_present = "from")]
    #[arg(conflicts_with_all = ["from", "at", "position", "before", "identity", "timeline"])]
    files: Vec<String>,
    /// Restore a backup even if some of its databases are damaged, changed or missing
    #[arg(long, conflicts_with = "from")]
    as_is: bool,
    /// An archive, in place of those: a directory, or s3://BUCKET/PREFIX
    #[arg(long, value_name = "LOCATION")]
    from: Option<PathBuf>,
    #[command(flatten)]
    choice: Choice,
    #[command(flatten)]
    access: Access,
}

/// Where the databases come from.
enum Origin {
    Files(Sources),
    Archive(Box<Archive>, PathBuf, Target),
}

pub fn run(options: &Options) -> anyhow::Result<ExitCode> {
    check_address(&options.address)?;
    ensure!(
        options.id.is_some() || options.address != UNCLUSTERED_ADDRESS,
        "expected --id with the address 1, found none: LXD and Incus find their node only with --id 1"
    );
    variables::check_data_directory(&options.new)?;
    let mut values = SettingValues::default();
    if let Some(mib) = options.memory {
        variables::set_memory(&mut values, mib.into())?;
    }
    let origin = match &options.from {
        Some(location) => Origin::Archive(
            Box::new(options.access.open(location)?),
            location.clone(),
            options.choice.target(),
        ),
        None => Origin::Files(databases(&options.files)?),
    };
    let target = &options.new;
    let place = options.new.display();
    check_apart(options)?;
    let made = Restoration::begin(target)?;
    // Generate a fresh ID by default, so that nodes of an old cluster do not mistake this node for a member.
    let id = options.id.map_or_else(|| node_id::generate_now(options.address.as_bytes()), NodeId);
    let node_in = |directory| offline::node(id, &options.address, directory, &values);
    if let Err(error) = node_in(made.unfinished()) {
        // Reproduce the error with the user's directory, for a clearer message. That is done only after a failure,
        // because the probe could leave a file there.
        return Err(node_in(target).err().unwrap_or(error));
    }
    // Root can write to a read-only directory, but a node would not start in it. Let the library report the error.
    if std::fs::metadata(target)?.permissions().mode() & 0o200 == 0 {
        node_in(target)?;
    }
    let directory = made.unfinished().to_owned();
    let address = options.address.clone();
    let as_is = options.as_is;
    let restored = Progress::during("copying", |progress| {
        let progress = progress.clone();
        until_signal(move || {
            write_node(&directory, (id, &address), &values, &progress, |copies| match &origin {
                Origin::Files(sources) => import(sources, as_is, copies, &progress),
                Origin::Archive(archive, location, target) => {
                    replay((archive.as_ref(), location), *target, copies, &progress)
                }
            })
        })
    })?;
    if let Some(mib) = options.memory {
        let mut settings = Settings::default();
        settings.options.set(&dqlite_formats::settings::MEMORY_MIB, mib);
        settings.keep(made.unfinished())?;
    }
    made.finish()?;
    let next = match options.id {
        Some(id) => format!("start the program that runs node {id} in {place}"),
        None => format!("start the node with --data {place}, and --cert and --key if it uses TLS"),
    };
    print(format_args!("{restored}; {next}"))?;
    Ok(ExitCode::SUCCESS)
}

/// Fails if the target is a source: the node's files would make that backup unusable.
fn check_apart(options: &Options) -> anyhow::Result<()> {
    let Ok(target) = options.new.canonicalize() else { return Ok(()) };
    let mut sources = options.files.iter().map(Path::new).chain(options.from.as_deref());
    ensure!(
        !sources.any(|source| source.canonicalize().is_ok_and(|source| source == target)),
        "--new: expected a directory for the node, found the backup {}",
        options.new.display()
    );
    Ok(())
}

fn import(sources: &Sources, as_is: bool, copies: &Path, progress: &Progress) -> anyhow::Result<Prepared> {
    let databases = &sources.databases;
    let bytes = databases.iter().map(|source| source.bytes).sum();
    progress.stage("comparing", Some(bytes));
    let differences = sources.differences(progress)?;
    ensure!(
        as_is || differences.is_empty(),
        "{}. Take another copy of the backup; {AS_IT_IS}",
        differences.join("; ")
    );
    differences.iter().for_each(|text| progress.note(text));
    progress.stage("copying", Some(bytes));
    let copy = |(number, source): (usize, &Source)| {
        Import::copy(&source.path, copies.join(number.to_string()), progress)
    };
    let imports = databases.iter().enumerate().map(copy).collect::<anyhow::Result<Vec<_>>>()?;
    progress.stage("checking", Some(bytes));
    let mut closed = Vec::new();
    for (source, import) in databases.iter().zip(imports) {
        if let Some(flaw) = import.prepare(progress)? {
            let place = source.path.display();
            ensure!(as_is || !matches!(flaw, Flaw::Damage(_)), "{place}: {flaw}; {AS_IT_IS}");
            progress.note(format_args!("{place}: {flaw}; it is restored as it is"));
        }
        closed.push(DatabaseFile { name: source.name.clone(), path: import.path().to_owned() });
    }
    Ok((closed, None))
}
