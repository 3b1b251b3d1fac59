//! The files and directories of backups.

pub mod collection;
pub mod database_name;
pub mod manifest;
mod unfinished;

use std::cell::Cell;
use std::fs;
use std::io::ErrorKind;
use std::os::unix::fs::FileExt;
use std::path::Path;

use anyhow::{Context, ensure};
use dqlite_formats::btree::{Pages, header};

pub use self::collection::newest_backup;
pub use self::unfinished::Unfinished;
use crate::sqlite;
use crate::terminal::progress::Progress;

/// The subdirectory for backups that are being written or deleted. Each run removes what a killed run has left there.
pub const UNFINISHED: &str = ".unfinished";

/// Returns any damage for which `restore` and `load` would reject the file. Callers keep such a file apart, since
/// the cluster may have no better state. Fails if the file cannot be read.
pub fn damage(path: &Path, progress: &Progress) -> anyhow::Result<Option<String>> {
    let first = sqlite::read_header(path)?;
    let file = fs::File::open(path)?;
    let size = header::page_size(&first).context("the server sent no database")?;
    let found = u32::try_from(file.metadata()?.len() / u64::from(size))?;
    let read_error = Cell::new(None);
    let read = |no: u32| {
        let mut image = vec![0; size as usize];
        let read = file.read_exact_at(&mut image, u64::from(no - 1) * u64::from(size));
        read.map_err(|error| {
            let text = format!("page {no} cannot be read: {error}");
            // A file that is shorter than its header says is damaged.
            if error.kind() != ErrorKind::UnexpectedEof {
                read_error.set(Some(error));
            }
            text
        })?;
        progress.add(size.into());
        Ok(image.into())
    };
    let pages = Pages { count: header::page_count(&first).unwrap_or(found), size, read: &read };
    let damage = header::check(&first).and_then(|()| dqlite_formats::btree::check(pages)).err();
    match read_error.take() {
        Some(error) => Err(error).context("the new file cannot be read back, so check its disk"),
        None => Ok(damage),
    }
}

/// Checks that the target is absent, or is an older backup that is closed. This protects other files, such as a
/// `dqlite-run` stub.
pub fn check_replaceable(target: &Path) -> anyhow::Result<()> {
    let place = target.display();
    if let Ok(found) = fs::metadata(target) {
        let is_database = found.is_file() && (found.len() == 0 || sqlite::is_database(target));
        ensure!(is_database, "{place}: expected an older backup or no file, found something else");
    }
    for kind in ["-wal", "-journal"] {
        // SQLite would apply a leftover WAL or journal to the new backup.
        let is_left = fs::metadata(sqlite::beside(target, kind)).is_ok_and(|found| found.len() > 0);
        ensure!(
            !is_left,
            "{place}: expected a closed database, found a file with {kind}: open it with SQLite once"
        );
    }
    Ok(())
}
