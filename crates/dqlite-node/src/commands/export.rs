//! Writes databases of a stopped node or an archive as ordinary SQLite files. It needs no cluster, and only reads its source.
//!
//! An export from damaged data is kept, since there may be no better one, but it replaces no file.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::ffi::OsString;
use std::fs::{self, File, Permissions};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{FileExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use anyhow::{Context, bail, ensure};
use clap::Args;
use dqlite::admin::export::{Export, ExportAll, Finding};
use dqlite::admin::{Freelist, Index, Page, PageNo};
use dqlite_archive::{Place, Target};
use dqlite_formats::btree::header;

use crate::files::{parent, sync_names};
use crate::sources::archive::{self, Access, Choice};
use crate::sources::backup::{Unfinished, check_replaceable, collection, damage, database_name, manifest};
use crate::terminal::cancel::until_signal;
use crate::terminal::progress::Progress;
use crate::terminal::{print, print_error, visible};
use crate::{platform, sqlite};

/// Temporary data among the files of an export. No database's file has this name.
const SCRATCH: &str = "%%scratch";

#[derive(Args, Clone)]
#[group(skip)]
pub struct Options {
    /// The data directory of a stopped node, of this library or of the C library, or an archive; nothing is changed there
    #[arg(long, value_name = "DIR|s3://BUCKET/PREFIX")]
    from: PathBuf,
    #[command(flatten)]
    choice: Choice,
    #[command(flatten)]
    access: Access,
    /// Write all databases to this new or empty directory
    #[arg(long, value_name = "DIR", conflicts_with_all = ["database", "file"])]
    all: Option<PathBuf>,
    /// Keep the deleted data that free pages may hold, for a rescue; damaged exports always keep it
    #[arg(long)]
    keep_free_pages: bool,
    /// The database to write
    #[arg(required_unless_present = "all", requires = "file")]
    database: Option<OsString>,
    /// The SQLite file to write it to; an existing one is replaced once the export is complete and intact
    file: Option<PathBuf>,
}

/// Describes the files that were exported.
struct Written {
    /// The position or time of the exported state, as text for the user.
    state: String,
    is_damaged: bool,
}

pub fn run(options: &Options) -> anyhow::Result<ExitCode> {
    let (size, Written { state, is_damaged }) = match (&options.all, &options.database, &options.file) {
        (Some(directory), ..) => write_all(options, directory)?,
        (None, Some(database), Some(file)) => write_one(options, database.as_bytes(), file)?,
        (None, ..) => bail!("expected a database and a file, or --all DIR"),
    };
    let is_archive = archive::is_archive(&options.from);
    let note = if is_damaged && !is_archive { ", from a damaged directory" } else { "" };
    print(format_args!("{size} {state}{note}"))?;
    Ok(ExitCode::from(u8::from(is_damaged)))
}

/// Refuses to write into the source.
fn check_outside(source: &Path, target: &Path) -> anyhow::Result<()> {
    let from = source.canonicalize().with_context(|| source.display().to_string());
    let folder = parent(target).canonicalize();
    if archive::is_archive(source) {
        let is_inside = from.is_ok_and(|from| folder.is_ok_and(|it| it.starts_with(from)));
        ensure!(!is_inside, "{}: expected a file outside the archive", target.display());
    } else {
        ensure!(
            folder.ok() != Some(from?),
            "{}: expected a file outside the data directory",
            target.display()
        );
    }
    Ok(())
}

/// Runs `work` until a signal cancels it.
fn with_progress<T: Send + 'static>(
    options: &Options,
    work: impl FnOnce(&Options, &Progress) -> anyhow::Result<T> + Send + 'static,
) -> anyhow::Result<T> {
    Progress::during("exporting", |progress| {
        let options = options.clone();
        let progress = progress.clone();
        until_signal(move || work(&options, &progress))
    })
}

/// Exports one database. The returned string names the target and its size.
fn write_one(options: &Options, database: &[u8], target: &Path) -> anyhow::Result<(String, Written)> {
    dqlite_wire::check_name(database)?;
    check_outside(&options.from, target)?;
    check_replaceable(target)?;
    let partial = Unfinished::beside(target)?;
    let file = partial.path().join("database");
    let database = database.to_vec();
    let written = with_progress(options, {
        let file = file.clone();
        move |options, progress| {
            let write = if archive::is_archive(&options.from) { from_archive } else { from_directory };
            let written = write(options, &database, &file, progress)?;
            let is_intact = finish(&file, options.keep_free_pages || written.is_damaged, progress)?;
            Ok(Written { is_damaged: !is_intact || written.is_damaged, ..written })
        }
    })?;
    let path = if written.is_damaged { place_for_damaged(target) } else { target.to_owned() };
    // Check again, since a program may have opened the existing target in the meantime.
    check_replaceable(&path)?;
    fs::rename(&file, &path).with_context(|| format!("{}: cannot write there", path.display()))?;
    sync_names(parent(&path))?;
    if path != target {
        print_error(format_args!(
            "dqlite-node: {} is unchanged, since the export is from damaged data: check {}, and rename it if it is better",
            target.display(),
            path.display()
        ));
    }
    Ok((format!("{}: {} bytes", path.display(), fs::metadata(&path)?.len()), written))
}

/// The target if no data is there, or else a new name beside it.
fn place_for_damaged(target: &Path) -> PathBuf {
    let ending = collection::damaged_ending();
    let mut path = target.to_owned();
    let mut tries = 0;
    while fs::symlink_metadata(&path).is_ok_and(|found| found.len() > 0) {
        tries += 1;
        let number = if tries > 1 { format!(".{tries}") } else { String::new() };
        path = sqlite::beside(target, &format!("{number}{ending}"));
    }
    path
}

/// Writes a directory like that of `backup --all`.
fn write_all(options: &Options, target: &Path) -> anyhow::Result<(String, Written)> {
    check_outside(&options.from, target)?;
    let partial = Unfinished::for_directory(target)?;
    let directory = partial.path().to_owned();
    let (count, written) = with_progress(options, move |options, progress| {
        let write = if archive::is_archive(&options.from) { all_from_archive } else { all_from_directory };
        let (files, mut written) = write(options, &directory, progress)?;
        let keeps_free_pages = options.keep_free_pages || written.is_damaged;
        for file in &files {
            written.is_damaged |= !finish(file, keeps_free_pages, progress)?;
        }
        manifest::write(&directory, progress)?;
        Ok((files.len(), written))
    })?;
    partial.finish(target)?;
    Ok((format!("{}: {count} databases", target.display()), written))
}

fn from_archive(
    options: &Options,
    database: &[u8],
    file: &Path,
    progress: &Progress,
) -> anyhow::Result<Written> {
    let archive = options.access.open(&options.from)?;
    let wanted = (options.choice.target(), Some(database));
    let (files, moment) = archive::replay(&archive, wanted, &file.with_extension("replay"), progress)?;
    let Some((_, path)) = files.paths().next() else {
        bail!("the cluster had no database '{}' as of {moment}", visible(database));
    };
    fs::rename(path, file)?;
    fs::set_permissions(file, Permissions::from_mode(0o600))?;
    Ok(Written { state: format!("as of {moment}"), is_damaged: false })
}

fn all_from_archive(
    options: &Options,
    directory: &Path,
    progress: &Progress,
) -> anyhow::Result<(Vec<PathBuf>, Written)> {
    let archive = options.access.open(&options.from)?;
    let scratch = directory.join(SCRATCH);
    let (replayed, moment) = archive::replay(&archive, (options.choice.target(), None), &scratch, progress)?;
    let mut files = Vec::new();
    for (database, path) in replayed.paths() {
        let file = database_name::to_path(directory, database, files.len())?;
        fs::rename(path, &file)?;
        fs::set_permissions(&file, Permissions::from_mode(0o600))?;
        files.push(file);
    }
    // NFS cannot delete a folder with an open file.
    drop(replayed);
    fs::remove_dir_all(scratch)?;
    Ok((files, Written { state: format!("as of {moment}"), is_damaged: false }))
}

fn all_from_directory(
    options: &Options,
    directory: &Path,
    progress: &Progress,
) -> anyhow::Result<(Vec<PathBuf>, Written)> {
    let scratch = directory.join(SCRATCH);
    fs::create_dir(&scratch)?;
    let export = ExportAll { directory: &options.from, position: position(options)?, folder: &scratch };
    let mut found = Vec::new();
    let databases = export.run(|finding, text| found.push((finding, text)));
    let written = report(found, progress)?;
    let mut files = Vec::new();
    for (database, path) in databases {
        let file = database_name::to_path(directory, &database, files.len())?;
        fs::rename(path, &file)?;
        files.push(file);
    }
    fs::remove_dir_all(scratch)?;
    Ok((files, written))
}

/// The last entry to export from a directory; `None` for the end of its log.
fn position(options: &Options) -> anyhow::Result<Option<Index>> {
    let place = options.from.display();
    ensure!(!options.access.is_given(), "{place} is no archive: give neither --identity nor --timeline");
    match options.choice.target() {
        Target::Newest | Target::At(Place::Index(0)) => Ok(None),
        Target::At(Place::Index(index)) => Ok(Some(Index(index))),
        Target::Before(Place::Index(index @ 2..)) => Ok(Some(Index(index - 1))),
        Target::Time(_) => bail!("--at needs an archive, and {place} is none: give --position"),
        Target::At(_) | Target::Before(_) => {
            bail!("{place} is no archive: give only the index of an entry, from 2 on")
        }
    }
}

fn from_directory(
    options: &Options,
    database: &[u8],
    file: &Path,
    progress: &Progress,
) -> anyhow::Result<Written> {
    let export = Export { directory: &options.from, database, position: position(options)?, target: file };
    let mut found = Vec::new();
    export.run(|finding, text| found.push((finding, text)));
    report(found, progress)
}

/// Prints the findings of an export from a directory. Fails if it has written nothing.
fn report(found: Vec<(Finding, String)>, progress: &Progress) -> anyhow::Result<Written> {
    let mut written = Written { state: String::new(), is_damaged: false };
    for (finding, text) in found {
        match finding {
            Finding::Position(last) => written.state = format!("at position {last}"),
            Finding::Error => bail!("{}; nothing was written", visible(text)),
            Finding::Note | Finding::Damage => {
                progress.note(format_args!("{}: {}", finding.name().to_string_lossy(), visible(text)))
            }
        }
        written.is_damaged |= finding == Finding::Damage;
    }
    Ok(written)
}

/// Makes the file an ordinary database, and syncs it. Returns whether its structure is intact. That check is needed
/// because the C library's uncompressed snapshots have no checksum, and a missing segment may leave no other trace.
fn finish(file: &Path, keeps_free_pages: bool, progress: &Progress) -> anyhow::Result<bool> {
    sqlite::leave_wal_mode(file)?;
    progress.stage("checking", Some(fs::metadata(file)?.len()));
    let found = match header::page_size(&sqlite::read_header(file)?) {
        Some(_) => damage(file, progress)?,
        None => Some("it has no SQLite header".to_owned()),
    };
    if let Some(text) = &found {
        progress.note(format_args!("damage: the exported database is corrupt: {text}"));
    } else if !keeps_free_pages {
        // Only the check shows that no table uses a page of the freelist.
        blank_free_pages(file)?;
    }
    // Sync before the file is renamed. Otherwise a crash could leave an incomplete file under the final name.
    platform::sync_all(&File::open(file)?)?;
    Ok(found.is_none())
}

/// Erases the deleted data in the free pages of an intact database, as a backup does.
fn blank_free_pages(path: &Path) -> anyhow::Result<()> {
    let size = header::page_size(&sqlite::read_header(path)?).context("expected an SQLite header")?;
    let file = File::options().read(true).write(true).open(path)?;
    let count = u32::try_from(file.metadata()?.len() / u64::from(size))?;
    let offset = |no: PageNo| u64::from(no.0 - 1) * u64::from(size);
    let read = |no: PageNo| {
        let mut image = vec![0; size as usize];
        file.read_exact_at(&mut image, offset(no)).map(|()| image)
    };
    // The pages that make up the list, which are page 1 and the trunks, or the error of reading one.
    let listing = RefCell::new(Ok(BTreeSet::new()));
    let freelist = Freelist::read_from(count, |no| {
        if let Ok(pages) = &mut *listing.borrow_mut() {
            pages.insert(no);
        }
        read(no).map_err(|error| listing.replace(Err(error))).ok()
    });
    let listing = listing.into_inner()?;
    for no in (1..=count).map(PageNo).filter(|no| freelist.is_leaf(*no) || listing.contains(no)) {
        let image = read(no)?;
        let blanked = freelist.blank(no, Page::from_slice(&image));
        if blanked.as_slice() != image {
            file.write_all_at(blanked.as_slice(), offset(no))?;
        }
    }
    Ok(())
}
