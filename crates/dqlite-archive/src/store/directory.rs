//! A store in a directory, which several machines may share. Only its owner can read it.

use std::fs::{self, DirBuilder, File};
use std::io::{self, ErrorKind, Read, Write};
use std::os::unix::fs::{DirBuilderExt, MetadataExt, fchown, lchown};
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::Context;
use tempfile::NamedTempFile;

use super::Store;

/// The folder in which objects are written before they get their names.
const UNFINISHED: &str = ".unfinished";

/// An unfinished object older than this was left by a killed process.
const ABANDONED: Duration = Duration::from_secs(3600);

pub struct Directory {
    root: PathBuf,
}

impl Directory {
    /// The store in this directory, which is not touched yet.
    pub fn open(root: &Path) -> Self {
        Self { root: root.to_owned() }
    }

    /// Creates the directory if it is missing, and deletes what killed writers have left in it.
    pub fn prepare(root: &Path) -> anyhow::Result<()> {
        let unfinished = std::path::absolute(root)?.join(UNFINISHED);
        let found = create_durably(&unfinished).and_then(|()| fs::read_dir(&unfinished));
        for file in found.with_context(|| format!("{}: cannot write there", root.display()))?.flatten() {
            let age = file.metadata().and_then(|it| it.modified()).ok().and_then(|time| time.elapsed().ok());
            if age.is_some_and(|age| age > ABANDONED) {
                // Another archiver may have deleted it first.
                let _ = fs::remove_file(file.path());
            }
        }
        Ok(())
    }

    /// When root writes to another user's archive, as with `sudo dqlite-node confirm`, makes that user own the new
    /// file and folders.
    fn leave_to_owner(&self, file: &File, folder: &Path, new_folders: &[&Path]) -> io::Result<()> {
        if file.metadata()?.uid() != 0 {
            return Ok(());
        }
        let marker = fs::symlink_metadata(self.root.join(crate::log::MARKER))?;
        let user = marker.uid();
        let group = marker.gid();
        // Check each folder's owner: the user could have planted a symlink to someone else's folder.
        let is_theirs = |folder: &Path| user != 0 && fs::metadata(folder).is_ok_and(|it| it.uid() == user);
        for new in new_folders.iter().filter(|it| it.parent().is_some_and(is_theirs)) {
            lchown(new, Some(user), Some(group))?;
        }
        if is_theirs(folder) { fchown(file, Some(user), Some(group)) } else { Ok(()) }
    }

    fn write(&self, path: &Path, bytes: &[u8]) -> io::Result<bool> {
        let unfinished = std::path::absolute(self.root.join(UNFINISHED))?;
        let folder = path.parent().unwrap_or(&self.root);
        let missing: Vec<&Path> = [&unfinished, folder].into_iter().filter(|it| !it.is_dir()).collect();
        create_durably(&unfinished)?;
        let mut file = NamedTempFile::new_in(&unfinished)?;
        file.write_all(bytes)?;
        create_durably(folder)?;
        // Root may lack the capability, and a file system may have no owners.
        let _ = self.leave_to_owner(file.as_file(), folder, &missing);
        // Sync before the rename, or a crash could leave a partial object under its final name.
        file.as_file().sync_all()?;

        // Retention may have removed the folder meanwhile.
        create_durably(folder)?;
        let is_new = match file.persist_noclobber(path) {
            Err(refused) if refused.error.kind() == ErrorKind::AlreadyExists => false,
            named => named.map(|_| true)?,
        };
        // Make the name durable before the next object is written, which depends on this one.
        File::open(folder)?.sync_all().map(|()| is_new)
    }
}

impl Store for Directory {
    fn create(&self, name: &str, bytes: &[u8]) -> anyhow::Result<bool> {
        let path = std::path::absolute(self.root.join(name))?;
        self.write(&path, bytes).with_context(|| format!("cannot write {}", self.describe(name)))
    }

    fn read(&self, name: &str, limit: usize) -> anyhow::Result<Option<Vec<u8>>> {
        let read = |file: File| {
            let mut bytes = Vec::with_capacity(limit.min(file.metadata()?.len().try_into().unwrap_or(limit)));
            file.take(limit as u64).read_to_end(&mut bytes).map(|_| bytes)
        };
        let found = unless_missing(File::open(self.root.join(name)).and_then(read));
        found.with_context(|| format!("cannot read {}", self.describe(name)))
    }

    fn list(&self, folder: &str) -> anyhow::Result<Vec<String>> {
        let name = |found: io::Result<fs::DirEntry>| Ok(found?.file_name().to_string_lossy().into_owned());
        let names = fs::read_dir(self.root.join(folder)).and_then(|found| found.map(name).collect());
        Ok(unless_missing(names)
            .with_context(|| format!("cannot list {}", self.describe(folder)))?
            .unwrap_or_default())
    }

    fn delete(&self, names: &[String]) -> anyhow::Result<()> {
        for name in names {
            let path = self.root.join(name);
            unless_missing(fs::remove_file(&path))
                .with_context(|| format!("cannot delete {}", path.display()))?;
            // This fails while the folder has other objects.
            let _ = path.parent().map(fs::remove_dir);
        }
        Ok(())
    }

    fn describe(&self, name: &str) -> String {
        if name.is_empty() { self.root.clone() } else { self.root.join(name) }.display().to_string()
    }
}

fn unless_missing<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        other => other.map(Some),
    }
}

/// Creates a directory and its missing ancestors.
fn create_durably(directory: &Path) -> io::Result<()> {
    let Some(parent) = directory.parent() else { return Ok(()) };
    if directory.is_dir() {
        return Ok(());
    }
    create_durably(parent)?;
    DirBuilder::new().recursive(true).mode(0o700).create(directory)?;
    // Sync before any object in the directory counts as stored, or a crash could lose both.
    File::open(parent)?.sync_all()
}
