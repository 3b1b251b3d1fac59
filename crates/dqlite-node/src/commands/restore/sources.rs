//! Which databases the arguments of `restore` name.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, bail, ensure};

use crate::sources::backup::{UNFINISHED, database_name, manifest, newest_backup};
use crate::sources::import;
use crate::sqlite;
use crate::terminal::print_error;
use crate::terminal::progress::Progress;

/// A database to restore.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
pub struct Source {
    pub name: Vec<u8>,
    pub path: PathBuf,
    pub bytes: u64,
}

/// What the arguments name.
pub struct Sources {
    /// In the order of their names.
    pub databases: Vec<Source>,
    /// The directories of the backups that some of them belong to.
    backups: Vec<PathBuf>,
}

impl Sources {
    /// Describes what the backups have lost since they were made.
    pub fn differences(&self, progress: &Progress) -> anyhow::Result<Vec<String>> {
        let mut found = Vec::new();
        for backup in &self.backups {
            let find = |name: &[u8]| {
                let at = self.databases.binary_search_by(|it| it.name.as_slice().cmp(name)).ok()?;
                Some(self.databases.get(at)?.path.clone())
            };
            found.extend(manifest::differences(backup, find, progress)?);
        }
        Ok(found)
    }
}

impl Source {
    fn new(name: Vec<u8>, path: PathBuf) -> anyhow::Result<Self> {
        dqlite_wire::check_name(&name).with_context(|| path.display().to_string())?;
        Ok(Self { name, bytes: import::source_bytes(&path)?, path })
    }
}

/// The names of the databases, and their files.
pub fn databases(from: &[String]) -> anyhow::Result<Sources> {
    let mut databases = Vec::new();
    let mut backups = Vec::new();
    for source in from {
        let path = Path::new(source);
        if path.is_dir() {
            let newest = newest_backup(path).with_context(|| source.clone())?;
            if let Some(newest) = &newest {
                print_error(format_args!("dqlite-node: restoring the newest backup, {}", newest.display()));
            }
            let backup = newest.unwrap_or_else(|| path.to_owned());
            databases.extend(of_backup(&backup)?);
            backups.push(backup);
        } else if let Some((name, path)) = source.split_once('=') {
            databases.push(Source::new(name.into(), path.into())?);
        } else {
            bail!(
                "{source}: expected a directory with a backup, or the name of a database and its file: app={source}"
            );
        }
    }
    databases.sort();
    for (a, b) in databases.iter().zip(databases.iter().skip(1)) {
        let name = String::from_utf8_lossy(&a.name);
        let first = a.path.display();
        let second = b.path.display();
        ensure!(a.name != b.name, "expected each database once, found '{name}' twice: {first} and {second}");
    }
    Ok(Sources { databases, backups })
}

fn of_backup(directory: &Path) -> anyhow::Result<Vec<Source>> {
    let place = directory.display();
    let mut databases = Vec::new();
    ensure!(
        !directory.join(UNFINISHED).exists(),
        "{place}: expected a complete backup, found {UNFINISHED} in it"
    );
    for file in fs::read_dir(directory).with_context(|| place.to_string())? {
        let path = file.with_context(|| place.to_string())?.path();
        if !is_foreign(&path) {
            let (name, path) = database_name::from_path(path).with_context(|| place.to_string())?;
            databases.push(Source::new(name, path)?);
        }
    }
    ensure!(!databases.is_empty(), "{place}: expected a backup, found an empty directory");
    Ok(databases)
}

/// Whether a file system, a file manager or SQLite created this entry beside the databases. `backup` never uses such
/// names.
fn is_foreign(path: &Path) -> bool {
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    let belongs_to_other =
        |ending| name.strip_suffix(ending).is_some_and(|it| path.with_file_name(it).is_file());
    let is_usual = name.starts_with('.')
        || name == "lost+found"
        || ["-wal", "-shm", "-journal"].into_iter().any(belongs_to_other);
    is_usual && !sqlite::is_database(path)
}
