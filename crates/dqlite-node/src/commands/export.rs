//! Writes one database of a stopped node or an archive as an ordinary SQLite file. It needs no cluster, and only reads its source.

use std::ffi::OsString;
use std::fs::{self, File, Permissions};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use anyhow::{Context, bail, ensure};
use clap::Args;
use dqlite::admin::Index;
use dqlite::admin::export::{Export, Finding};
use dqlite_archive::{Place, Target};
use dqlite_btree::header;

use crate::files::{parent, sync_names};
use crate::sources::archive::{self, Access, Choice};
use crate::sources::backup::{Unfinished, check_replaceable, damage};
use crate::terminal::cancel::until_signal;
use crate::terminal::progress::Progress;
use crate::terminal::{print, visible};
use crate::{platform, sqlite};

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
    /// The database to write
    database: OsString,
    /// The SQLite file to write it to; an existing one is replaced once the export is complete
    file: PathBuf,
}

/// What a source tells of the file that it has written.
struct Written {
    /// The state that the file has, in words.
    state: String,
    is_damaged: bool,
}

pub fn run(options: &Options) -> anyhow::Result<ExitCode> {
    let target = &options.file;
    dqlite_wire::check_name(options.database.as_bytes())?;
    let is_archive = archive::is_archive(&options.from);
    let from = options.from.canonicalize().with_context(|| options.from.display().to_string());
    if is_archive {
        let is_inside =
            from.is_ok_and(|from| parent(target).canonicalize().is_ok_and(|it| it.starts_with(from)));
        ensure!(!is_inside, "{}: a file outside the archive expected", target.display());
    } else {
        ensure!(
            parent(target).canonicalize().ok() != Some(from?),
            "{}: a file outside the data directory expected",
            target.display()
        );
    }
    check_replaceable(target)?;
    let partial = Unfinished::beside(target)?;
    let file = partial.path().join("database");
    let Written { state, is_damaged } = Progress::during("exporting", |progress| {
        let (options, file, progress) = (options.clone(), file.clone(), progress.clone());
        until_signal(move || {
            let write = if is_archive { from_archive } else { from_directory };
            let written = write(&options, &file, &progress)?;
            Ok(Written { is_damaged: !finish(&file, &progress)? || written.is_damaged, ..written })
        })
    })?;
    // A program may have opened the old one meanwhile.
    check_replaceable(target)?;
    fs::rename(&file, target).with_context(|| format!("{}: cannot write there", target.display()))?;
    sync_names(parent(target))?;
    let (bytes, note) = (
        fs::metadata(target)?.len(),
        if is_damaged && !is_archive { ", from a damaged directory" } else { "" },
    );
    print(format_args!("{}: {bytes} bytes {state}{note}", target.display()))?;
    Ok(ExitCode::from(u8::from(is_damaged)))
}

fn from_archive(options: &Options, file: &Path, progress: &Progress) -> anyhow::Result<Written> {
    let (archive, database) = (options.access.open(&options.from)?, options.database.as_bytes());
    let wanted = (options.choice.target(), Some(database));
    let (files, moment) = archive::replay(&archive, wanted, &file.with_extension("replay"), progress)?;
    let Some((_, path)) = files.paths().next() else {
        bail!("the cluster had no database '{}' as of {moment}", visible(database));
    };
    fs::rename(path, file)?;
    fs::set_permissions(file, Permissions::from_mode(0o600))?;
    Ok(Written { state: format!("as of {moment}"), is_damaged: false })
}

fn from_directory(options: &Options, file: &Path, progress: &Progress) -> anyhow::Result<Written> {
    let (place, database) = (options.from.display(), options.database.as_bytes());
    ensure!(!options.access.is_given(), "{place} is no archive: give neither --identity nor --timeline");
    let position = match options.choice.target() {
        Target::Newest => 0,
        Target::At(Place::Index(index)) => index,
        Target::Before(Place::Index(index @ 2..)) => index - 1,
        Target::Time(_) => bail!("--at needs an archive, and {place} is none: give --position"),
        Target::At(_) | Target::Before(_) => {
            bail!("{place} is no archive: give only the index of an entry, from 2 on")
        }
    };
    let export = Export {
        directory: &options.from,
        database,
        position: (position > 0).then_some(Index(position)),
        target: file,
    };
    let mut found = Vec::new();
    export.run(|finding, text| found.push((finding, text)));
    let mut written = Written { state: format!("at position {position}"), is_damaged: false };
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

/// Makes the file an ordinary database, and durable. Returns whether its structure is intact: an uncompressed snapshot
/// of the C library has no checksum, and a missing segment of it may leave no other trace.
fn finish(file: &Path, progress: &Progress) -> anyhow::Result<bool> {
    sqlite::leave_wal_mode(file)?;
    // Before the file gets its name: else a crash can leave that with half of it.
    platform::sync(&File::open(file)?)?;
    progress.stage("checking", Some(fs::metadata(file)?.len()));
    let found = match header::page_size(&sqlite::read_header(file)?) {
        Some(_) => damage(file, progress)?,
        None => Some("it has no SQLite header".to_owned()),
    };
    found
        .iter()
        .for_each(|text| progress.note(format_args!("damage: the exported database is corrupt: {text}")));
    Ok(found.is_none())
}
