//! Writes one database of a stopped node as an ordinary SQLite file. It needs no cluster, and only reads its source.

use std::ffi::OsString;
use std::fs::{self, File};
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use anyhow::{Context, bail, ensure};
use clap::{Args, value_parser};
use dqlite_btree::header;

use crate::backup::{Unfinished, check_replaceable, damage};
use crate::cancel::until_signal;
use crate::files::{parent, sync_names};
use crate::library::offline;
use crate::progress::Progress;
use crate::stdio::{print, visible};
use crate::{platform, sqlite};

#[derive(Args, Clone)]
#[group(skip)]
pub struct Options {
    /// The data directory of a stopped node, of this library or of the C library; nothing is changed there
    #[arg(long, value_name = "DIR")]
    from: PathBuf,
    /// Stop after this log entry instead of the last one
    #[arg(long, value_name = "N", value_parser = value_parser!(u64).range(1..))]
    position: Option<u64>,
    /// The database to write
    database: OsString,
    /// The SQLite file to write it to; an existing one is replaced once the export is complete
    file: PathBuf,
}

/// What a source tells of the file that it has written.
struct Written {
    /// The last entry that the file has.
    position: u64,
    is_damaged: bool,
}

pub fn run(options: &Options) -> anyhow::Result<ExitCode> {
    let target = &options.file;
    dqlite_wire::check_name(options.database.as_bytes())?;
    let from = options.from.canonicalize().with_context(|| options.from.display().to_string())?;
    ensure!(
        parent(target).canonicalize().ok() != Some(from),
        "{}: a file outside the data directory expected",
        target.display()
    );
    check_replaceable(target)?;
    let partial = Unfinished::beside(target)?;
    let file = partial.path().join("database");
    let Written { position, is_damaged } = Progress::during("exporting", |progress| {
        let (options, file, progress) = (options.clone(), file.clone(), progress.clone());
        until_signal(move || {
            let written = from_directory(&options, &file, &progress)?;
            Ok(Written { is_damaged: !finish(&file, &progress)? || written.is_damaged, ..written })
        })
    })?;
    // A program may have opened the old one meanwhile.
    check_replaceable(target)?;
    fs::rename(&file, target).with_context(|| format!("{}: cannot write there", target.display()))?;
    sync_names(parent(target))?;
    let (bytes, note) =
        (fs::metadata(target)?.len(), if is_damaged { ", from a damaged directory" } else { "" });
    print(format_args!("{}: {bytes} bytes at position {position}{note}", target.display()))?;
    Ok(ExitCode::from(u8::from(is_damaged)))
}

fn from_directory(options: &Options, file: &Path, progress: &Progress) -> anyhow::Result<Written> {
    let (position, database) = (options.position.unwrap_or(0), options.database.as_bytes());
    let (has_file, found) = offline::export(&options.from, database, position, file)?;
    let mut written = Written { position, is_damaged: false };
    for (kind, text) in found {
        match kind.as_str() {
            "position" => written.position = text.parse()?,
            "error" => bail!("{}; nothing was written", visible(text)),
            _ => progress.note(format_args!("{kind}: {}", visible(text))),
        }
        written.is_damaged |= kind == "damage";
    }
    ensure!(has_file, "the library failed; nothing was written");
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
