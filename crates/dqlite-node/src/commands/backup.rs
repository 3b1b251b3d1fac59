//! Backups of a running cluster: one database as a file, or all of them as of one moment.
//!
//! A backup is renamed to its final name only once it is complete, durable and checked. A damaged one is kept, but
//! replaces no other. Only its owner can read it. `partial` writes the individual files, at the
//! speed that `pace` allows.

mod pace;
mod partial;

use std::fs;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use anyhow::{Context, anyhow, bail, ensure};
use clap::{Args, value_parser};
use dqlite_formats::btree::header;
use dqlite_formats::protocol::report::item;
use dqlite_wire::{Connection, Error, Parts, code};

use self::pace::Pace;
use self::partial::Partial;
use crate::files::{parent, sync_names};
use crate::sources::backup::{Unfinished, check_replaceable, collection, damage, database_name, manifest};
use crate::sources::import::{AS_IT_IS, Flaw};
use crate::terminal::cancel::until_signal;
use crate::terminal::progress::Progress;
use crate::terminal::{print, visible};
use crate::{connect, sqlite};

const INTERRUPTED: &str = "the backup was interrupted; nothing was kept";

/// The most backup files to keep open at once: half of the usual descriptor limit.
const OPEN_FILES_MAX: usize = 512;

#[derive(Args)]
#[group(skip)]
pub struct Options {
    #[command(flatten)]
    cluster: connect::Options,
    /// Write all databases, as of one point in time, to this new or empty directory
    #[arg(long, value_name = "DIR", conflicts_with_all = ["database", "file"])]
    all: Option<PathBuf>,
    /// Write them to a new directory in DIR, named after the time, and keep only this many backups
    #[arg(long, value_name = "COUNT", requires = "all", value_parser = value_parser!(u16).range(1..))]
    keep: Option<u16>,
    /// The database to write
    #[arg(required_unless_present = "all", requires = "file")]
    database: Option<String>,
    /// The SQLite file to write it to; an existing one is replaced once the backup is complete and intact
    file: Option<PathBuf>,
}

pub fn run(options: &Options) -> anyhow::Result<ExitCode> {
    let cluster = options.cluster.cluster()?;
    let leader = connect::leader(&cluster, options.cluster.patience())?;
    let pace = Pace::new(cluster);
    match (&options.all, &options.database, &options.file) {
        (Some(directory), ..) => {
            let (path, damage) = match options.keep {
                Some(keep) => collection::add(directory, keep, |new| write_all(leader, pace, new))?,
                None => (directory.clone(), write_all(leader, pace, directory)?),
            };
            if !damage.is_empty() {
                return Err(kept_apart(&damage, &path));
            }
        }
        (None, Some(database), Some(file)) => write_one(leader, pace, database, file)?,
        (None, ..) => bail!("expected a database and a file, or --all DIR"),
    }
    Ok(ExitCode::SUCCESS)
}

fn write_one(leader: Connection, pace: Pace, database: &str, target: &Path) -> anyhow::Result<()> {
    // Without a name a server sends all databases.
    ensure!(!database.is_empty(), "expected the name of a database, or --all DIR");
    dqlite_wire::check_name(database.as_bytes())?;
    check_replaceable(target)?;
    let partial = Unfinished::beside(target)?;
    let name = visible(database.as_bytes());
    let database = database.to_owned();
    let file = partial.path().join("database");
    let whole = file.clone();
    let damage = with_progress(move |progress| {
        fill_one(leader, &database, &whole, &pace, progress)?;
        // A database without a schema was only ever opened, or has been deleted. It must not replace an older backup.
        let has_schema = header::has_schema(&sqlite::read_header(&whole)?);
        ensure!(has_schema, "the database '{database}' has no tables: nothing was written");
        progress.stage("checking", Some(fs::metadata(&whole)?.len()));
        damage(&whole, progress)
    })?;
    let target = match damage {
        Some(_) => sqlite::beside(target, &collection::damaged_ending()),
        None => target.to_owned(),
    };
    // Check again, since a program may have opened the existing target in the meantime.
    check_replaceable(&target)?;
    fs::rename(&file, &target).with_context(|| format!("{}: cannot write there", target.display()))?;
    sync_names(parent(&target))?;
    damage.map_or(Ok(()), |text| Err(kept_apart(&[format!("{name}: {}", Flaw::Damage(text))], &target)))
}

/// The error for a backup with damaged databases.
fn kept_apart(damage: &[String], path: &Path) -> anyhow::Error {
    anyhow!(
        "{}. The backup is kept as {}, and has replaced no other. Repair the database in the cluster, for example with \
         dqlite-node load --replace; {AS_IT_IS}",
        damage.join("; "),
        path.display()
    )
}

fn fill_one(
    mut leader: Connection,
    database: &str,
    file: &Path,
    pace: &Pace,
    progress: &Progress,
) -> anyhow::Result<()> {
    let missing = || format!("the cluster has no database '{database}'");
    if leader.has_extensions()? {
        let mut parts = leader.dump_parts(database)?;
        return match parts.next_part_exactly() {
            Err(Error::Refused { code: code::NOT_FOUND, .. }) => bail!(missing()),
            first => write_database(&mut parts, &mut first?, file, pace, progress)?.finish(),
        };
    }
    let mut files = match leader.dump(database) {
        Err(Error::Refused { code: code::NOT_FOUND, .. }) => bail!(missing()),
        files => files?,
    };
    let mut partial = Partial::new(file, pace, progress)?;
    let (_, length) = files.next_file()?.with_context(missing)?;
    // Servers of 1.11 send an empty file for a database that they do not have.
    ensure!(length > 0, missing());
    files.copy_to(&mut partial).context(INTERRUPTED)?;
    // They also send the WAL, as a second file.
    if let Some((_, 1..)) = files.next_file()? {
        partial.apply_wal(&mut files)?;
    }
    ensure!(files.next_file()?.is_none(), "expected one database, found more files");
    partial.finish()
}

/// Returns the damage of the databases.
fn write_all(mut leader: Connection, pace: Pace, target: &Path) -> anyhow::Result<Vec<String>> {
    if !leader.has_extensions()? {
        bail!(
            "{}: this server cannot back up all databases at one point in time: back up each by name",
            leader.address()
        );
    }
    let partial = Unfinished::for_directory(target)?;
    let directory = partial.path().to_owned();
    let (count, damage) = with_progress(move |progress| {
        let count = fill_all(leader, &directory, &pace, progress)?;
        let damage = check_all(&directory, progress)?;
        manifest::write(&directory, progress)?;
        Ok((count, damage))
    })?;
    partial.finish(target)?;
    print(format_args!("{count} databases"))?;
    Ok(damage)
}

/// Describes each damaged database of a new backup.
fn check_all(directory: &Path, progress: &Progress) -> anyhow::Result<Vec<String>> {
    let mut found = Vec::new();
    progress.stage("checking", None);
    for (name, file) in database_name::list(directory)? {
        found.extend(
            damage(&file, progress)?.map(|text| format!("{}: {}", visible(&name), Flaw::Damage(text))),
        );
    }
    Ok(found)
}

/// Runs `work` until a signal cancels it.
fn with_progress<T: Send + 'static>(
    work: impl FnOnce(&Progress) -> anyhow::Result<T> + Send + 'static,
) -> anyhow::Result<T> {
    Progress::during("backing up", |progress| {
        let progress = progress.clone();
        until_signal(move || work(&progress))
    })
}

fn fill_all(
    mut leader: Connection,
    directory: &Path,
    pace: &Pace,
    progress: &Progress,
) -> anyhow::Result<usize> {
    if progress.is_shown() {
        progress.expect(leader.node_report()?.get(item::DATABASE_BYTES).unwrap_or(0));
    }
    let mut parts = leader.dump_parts("")?;
    let mut count = 0;
    let mut large = Vec::new();
    let mut next = parts.next_part_exactly().context(INTERRUPTED)?;
    while let Some((database, _)) = &next {
        let file = database_name::to_path(directory, database, count)?;
        match write_database(&mut parts, &mut next, &file, pace, progress)? {
            // Finish large files later, because the server aborts a dump if the client stops reading for long.
            partial if partial.is_large() && large.len() < OPEN_FILES_MAX => large.push(partial),
            partial => partial.finish()?,
        }
        count += 1;
    }
    large.into_iter().try_for_each(Partial::finish)?;
    // An empty directory would count as a backup, and cause an older one to be deleted.
    ensure!(count > 0, "the cluster has no databases: nothing was written");
    Ok(count)
}

/// Writes the database whose first part is `next`. On return, `next` is the first part of the following database, if
/// any.
fn write_database(
    parts: &mut Parts,
    next: &mut Option<(Vec<u8>, u64)>,
    target: &Path,
    pace: &Pace,
    progress: &Progress,
) -> anyhow::Result<Partial> {
    let mut partial = Partial::new(target, pace, progress)?;
    let database = next.as_ref().map(|(name, _)| name.clone());
    while let Some((_, offset)) = next.take_if(|(name, _)| Some(&*name) == database.as_ref()) {
        partial.seek_to(offset);
        parts.copy_to(&mut partial).context(INTERRUPTED)?;
        *next = parts.next_part_exactly().context(INTERRUPTED)?;
    }
    Ok(partial)
}
