//! A copy of a database's committed state that neither changes nor creates a file beside the source.
//!
//! Where a program may be using the database, SQLite reads it under its locks. It cannot do that without writing for
//! a closed database in WAL mode, or for one that a crash has left. Those files are copied as they are, and SQLite
//! recovers the copy.

use std::fs::{self, File};
use std::io::{self, ErrorKind, Read};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::Path;

use anyhow::{bail, ensure};
use dqlite_formats::btree::header;
use rusqlite::backup::{Backup, StepResult};
use rusqlite::{Connection, ErrorCode, OpenFlags, ffi};

use crate::sqlite::{self, beside};
use crate::terminal::progress::Progress;

const IN_USE: &str = "a program is writing to it: try again when it has finished";

/// Pages that SQLite copies between two updates of the progress.
const STEP_PAGES: u16 = 256;

/// The same for a copy of the files. Between two files the system copies, or shares their blocks.
const STEP_BYTES: u64 = 8 << 20;

/// The endings of the files with a database's content.
const PARTS: [&str; 3] = ["", "-wal", "-journal"];

/// The end of a journal that names a super-journal.
const JOURNAL_MAGIC: [u8; 8] = [0xd9, 0xd5, 0x05, 0xf9, 0x20, 0xa1, 0x63, 0xd7];

/// Copies the database to `to`, a file that does not exist. The copy needs no other file.
pub fn copy(from: &Path, to: &Path, progress: &Progress) -> anyhow::Result<()> {
    // SQLite keeps its other files beside the target of a link.
    let from = fs::canonicalize(from)?;
    let first = sqlite::read_header(&from)?;
    let has = |ending| beside(&from, ending).exists();
    let needs_no_new_file = if has("-wal") { has("-shm") } else { !header::is_wal(&first) };
    if needs_no_new_file {
        match copy_under_lock(&from, to, header::page_size(&first).unwrap_or(0), progress) {
            Ok(()) => return Ok(sqlite::leave_wal_mode(to)?),
            Err(error) if error.sqlite_error_code() == Some(ErrorCode::DatabaseBusy) => bail!(IN_USE),
            // The database needs recovery, or is damaged. Any other error will recur when the files are copied below.
            Err(_) => {}
        }
    }
    copy_files(&from, to, progress)
}

fn copy_under_lock(from: &Path, to: &Path, page_size: u32, progress: &Progress) -> rusqlite::Result<()> {
    let path: String = from.as_os_str().as_bytes().iter().map(|byte| format!("%{byte:02x}")).collect();
    let flags = OpenFlags::SQLITE_OPEN_READ_ONLY | OpenFlags::SQLITE_OPEN_URI;
    let source = Connection::open_with_flags(format!("file:{path}?readonly_shm=1"), flags)?;
    // Use one transaction for all steps, or each concurrent write would restart the backup. Neither statement reads the
    // schema.
    source.execute_batch("BEGIN")?;
    source.pragma_query_value(None, "schema_version", |_| Ok(()))?;
    let mut target = Connection::open(to)?;
    target.execute_batch("PRAGMA journal_mode = OFF; PRAGMA synchronous = OFF")?;
    let backup = Backup::new(&source, &mut target)?;
    let mut done = 0;
    loop {
        let step = backup.step(STEP_PAGES.into())?;
        let now = backup.progress().pagecount - backup.progress().remaining;
        progress.add(u64::from(now.abs_diff(std::mem::replace(&mut done, now))) * u64::from(page_size));
        match step {
            StepResult::Done => return Ok(()),
            StepResult::More => {}
            _ => return Err(rusqlite::Error::SqliteFailure(ffi::Error::new(ffi::SQLITE_BUSY), None)),
        }
    }
}

fn copy_files(from: &Path, to: &Path, progress: &Progress) -> anyhow::Result<()> {
    let state = || {
        let state = |found: fs::Metadata| (found.ino(), found.len(), found.mtime(), found.mtime_nsec());
        PARTS.map(|ending| fs::metadata(beside(from, ending)).ok().map(state))
    };
    let before = state();
    let mut needs_recovery = false;
    for ending in PARTS {
        let file = match File::open(beside(from, ending)) {
            Err(error) if error.kind() == ErrorKind::NotFound && !ending.is_empty() => continue,
            Err(error) => bail!("{}: {error}", beside(from, ending).display()),
            Ok(file) => file,
        };
        ensure!(
            ending != "-journal" || !names_super_journal(&file)?,
            "it is part of an unfinished transaction over several databases: open it with SQLite once"
        );
        let mut copy = File::create(beside(to, ending))?;
        while let bytes @ 1.. = io::copy(&mut (&file).take(STEP_BYTES), &mut copy)? {
            progress.add(bytes);
        }
        needs_recovery |= !ending.is_empty();
    }
    ensure!(state() == before, IN_USE);
    if needs_recovery {
        sqlite::recover(to)?;
    }
    Ok(sqlite::leave_wal_mode(to)?)
}

/// Whether the journal belongs to a multi-database transaction. Its outcome depends on the super-journal, which a
/// recovery may delete.
fn names_super_journal(journal: &File) -> io::Result<bool> {
    let mut end = [0; JOURNAL_MAGIC.len()];
    let Some(at) = journal.metadata()?.len().checked_sub(end.len() as u64) else { return Ok(false) };
    journal.read_exact_at(&mut end, at)?;
    Ok(end == JOURNAL_MAGIC)
}
