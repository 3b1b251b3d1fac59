//! Import: converts any SQLite file into one that a cluster can use.
//!
//! The source is only read, by `copy`; all else happens to that private copy. No expression, function or collation of
//! the schema ever runs.

mod copy;

use std::cell::Cell;
use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::{Context, bail, ensure};
use dqlite_formats::btree::{Checked, Pages, header};

use crate::sqlite;
use crate::terminal::progress::Progress;

/// The size of pages in every database of a cluster.
const PAGE_BYTES: u32 = 4096;

/// How to restore a damaged backup.
pub const AS_IT_IS: &str = "to restore what is there, give restore the option --as-is";

/// A defect that does not prevent a database from being used.
pub enum Flaw {
    /// Its b-trees are damaged.
    Damage(String),
    /// This SQLite cannot read its schema. A client may repair that, or another release may read it.
    Schema(String),
}

impl std::fmt::Display for Flaw {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Damage(text) => write!(f, "the database is damaged: {text}"),
            Self::Schema(text) => write!(f, "SQLite {} cannot read the schema: {text}", rusqlite::version()),
        }
    }
}

/// A private copy of a user's file.
pub struct Import {
    source: PathBuf,
    path: PathBuf,
}

/// The length of a database file. Fails if the file is not an SQLite database.
pub fn source_bytes(source: &Path) -> anyhow::Result<u64> {
    let place = source.display();
    let found = fs::metadata(source).with_context(|| place.to_string())?;
    ensure!(found.is_file() && found.len() > 0, "{place}: expected an SQLite database");
    let first = sqlite::read_header(source).with_context(|| place.to_string())?;
    ensure!(
        header::page_size(&first).is_some(),
        "{place}: expected an SQLite database: file is not a database"
    );
    Ok(found.len())
}

impl Import {
    /// Copies the committed state of `source` to `path`, where no file is.
    pub fn copy(source: &Path, path: PathBuf, progress: &Progress) -> anyhow::Result<Self> {
        copy::copy(source, &path, progress)
            .with_context(|| format!("{}: cannot copy it", source.display()))?;
        Ok(Self { source: source.to_owned(), path })
    }

    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Checks the copy, and converts it to the cluster's page size.
    pub fn prepare(&self, progress: &Progress) -> anyhow::Result<Option<Flaw>> {
        let flaw = self.check_and_repack(progress).and_then(|damage| match damage {
            Some(text) => Ok(Some(Flaw::Damage(text))),
            None => Ok(sqlite::schema_error(&self.path)?.map(Flaw::Schema)),
        });
        flaw.with_context(|| self.source.display().to_string())
    }

    /// Checks the b-trees, and repacks them if the page format differs from the cluster's. Damage is an error if the
    /// database needs repacking, and is returned otherwise.
    fn check_and_repack(&self, progress: &Progress) -> anyhow::Result<Option<String>> {
        let first = sqlite::read_header(&self.path)?;
        let size = header::page_size(&first).context("expected an SQLite database")?;
        let file = File::options().read(true).write(true).open(&self.path)?;
        let found = u32::try_from(file.metadata()?.len() / u64::from(size)).unwrap_or(u32::MAX);
        let count = header::page_count(&first).unwrap_or(found.max(1));
        ensure!(count <= found, "expected {count} pages, found {found}: the file is truncated");
        // A program may have preallocated disk space after the last page.
        file.set_len(u64::from(count) * u64::from(size))?;

        // Keep I/O errors separate, so that they are not reported as damage to the database.
        let failure = Cell::new(None);
        let noted = |done: std::io::Result<()>| -> Checked<()> {
            done.map_err(|error| failure.set(Some(error))).map_err(|()| String::new())
        };
        let read = |no: u32| {
            let mut image = vec![0; size as usize];
            noted(file.read_exact_at(&mut image, u64::from(no - 1) * u64::from(size)))?;
            progress.add(size.into());
            Ok(Arc::from(image))
        };
        let pages = Pages { count, size, read: &read };
        let fits = size == PAGE_BYTES && header::reserved_bytes(&first) == 0;
        let new = self.path.with_extension("repacked");
        let out = if fits { None } else { Some(File::create_new(&new)?) };
        let checked = header::check(&first).and_then(|()| match &out {
            None => dqlite_formats::btree::check(pages).map(drop),
            Some(out) => dqlite_formats::btree::repack(pages, PAGE_BYTES, &mut |no, image| {
                noted(out.write_all_at(image, u64::from(no - 1) * u64::from(PAGE_BYTES)))
            }),
        });
        if let Some(error) = failure.take() {
            return Err(error).context("cannot work on its copy");
        }
        match &checked {
            Ok(()) if !fits => fs::rename(&new, &self.path)?,
            Err(text) if !fits => {
                bail!("the database is damaged, so its page size cannot be changed: {text}")
            }
            _ => {}
        }
        Ok(checked.err())
    }
}
