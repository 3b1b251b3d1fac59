//! The staging directory of an unfinished backup, accessible only to its owner. It is deleted on drop. If a run is
//! killed, the next run deletes it.

use std::ffi::OsString;
use std::fs::{self, DirBuilder, File, TryLockError};
use std::io::{self, ErrorKind};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

use anyhow::{Context, bail, ensure};

use super::UNFINISHED;
use crate::files::{self, parent, sync_names};
use crate::terminal::print_error;

pub struct Unfinished {
    path: PathBuf,
    /// Whether it is within the target, rather than beside it.
    is_inside: bool,
    /// Some files have been moved to the target. The staging directory is then kept, to mark the target as incomplete.
    is_half_moved: bool,
    _lock: File,
}

impl Unfinished {
    /// Makes the directory beside the target.
    pub fn beside(target: &Path) -> anyhow::Result<Self> {
        let mut name = OsString::from(".");
        name.push(target.file_name().with_context(|| cannot_write(target))?);
        name.push(".part");
        Self::new(target, parent(target).join(name), false)
    }

    /// Creates the staging directory for the directory `target`, which must be missing or empty. An existing target is
    /// not replaced: it may be a mount point, or its parent may be read-only.
    pub fn for_directory(target: &Path) -> anyhow::Result<Self> {
        let found = match names(target) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Self::beside(target),
            found => found.with_context(|| cannot_write(target))?,
        };
        let is_empty = found.iter().all(|name| name == UNFINISHED || files::is_of_system(name));
        ensure!(is_empty, "{}: expected a new directory, found one with files", target.display());
        Self::new(target, target.join(UNFINISHED), true)
    }

    fn new(target: &Path, path: PathBuf, is_inside: bool) -> anyhow::Result<Self> {
        let failed = || cannot_write(target);
        let is_locked = |left: File| matches!(left.try_lock(), Err(TryLockError::WouldBlock));
        if File::open(&path).is_ok_and(is_locked) {
            bail!("{}: another backup is being written there: wait for it to finish", target.display());
        }
        // Recreate the directory, rather than trust one that somebody else may have prepared.
        files::remove(&path).with_context(failed)?;
        DirBuilder::new().mode(0o700).create(&path).with_context(failed)?;
        let lock = File::open(&path).with_context(failed)?;
        // Some file systems cannot lock directories.
        let _ = lock.try_lock();
        Ok(Self { path, is_inside, is_half_moved: false, _lock: lock })
    }

    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Moves the files to the directory `target`, durably.
    pub fn finish(mut self, target: &Path) -> anyhow::Result<()> {
        let moved = match self.is_inside {
            true => self.move_up(target),
            false => fs::rename(&self.path, target).and_then(|()| sync_names(parent(target))),
        };
        moved.with_context(|| cannot_write(target))
    }

    fn move_up(&mut self, target: &Path) -> io::Result<()> {
        // The staging directory marks the target as incomplete. Sync it first, or a crash could leave moved files
        // without that marker.
        sync_names(target)?;
        for name in names(&self.path)? {
            fs::rename(self.path.join(&name), target.join(&name))?;
            self.is_half_moved = true;
        }
        // Sync the moves before removing the marker, for the same reason.
        sync_names(target)?;
        fs::remove_dir(&self.path)?;
        // Sync before reporting success, or a crash could bring the marker back.
        sync_names(target)
    }
}

impl Drop for Unfinished {
    fn drop(&mut self) {
        if !self.is_half_moved
            && let Err(error) = files::remove(&self.path)
        {
            print_error(format_args!("dqlite-node: cannot delete {}: {error}", self.path.display()));
        }
    }
}

fn names(directory: &Path) -> io::Result<Vec<OsString>> {
    fs::read_dir(directory)?.map(|entry| Ok(entry?.file_name())).collect()
}

fn cannot_write(target: &Path) -> String {
    format!("{}: cannot write there", target.display())
}
