//! The directory of a node that is being restored: it gets the whole node, or the restore can be run again.
//!
//! The node is made in a subdirectory. Its files then move up one by one, and `info.yaml` last. A list of their names
//! tells the next run which files an interrupted one has moved, and no node starts before that last rename.

use std::fs::{self, DirBuilder, File, TryLockError};
use std::io::{self, ErrorKind};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

use anyhow::{Context, bail, ensure};
use dqlite::admin::directory::is_node_file;

use crate::directory::journal::JOURNAL;
use crate::directory::{APP, REMOVED, check_owner, make, names, offline};
use crate::files;
use crate::messages::remark;
use crate::refusal::Refusal;
use crate::settings::KEPT;

/// The subdirectory in which a restore makes its node.
const UNFINISHED: &str = ".restore";

/// The file in the subdirectory with the names of the files that move, one in each line.
const MOVING: &str = ".moving";

/// The file that moves last: without it there is no node.
const LAST: &str = APP[0];

/// The files in which this program and go-dqlite's `app` package describe a node. A leftover `join` file would make
/// that package look for the old cluster.
const PROGRAM_FILES: [&str; 6] = [APP[0], APP[1], "join", KEPT, REMOVED, JOURNAL];

/// Limit for the files that an error names.
const NAMED_FILES_MAX: usize = 8;

/// Fails if a restore may have moved only some of its files into the directory.
pub fn check_finished(directory: &Path) -> anyhow::Result<()> {
    let is_moving = [MOVING, LAST].iter().all(|name| directory.join(UNFINISHED).join(name).exists());
    ensure!(!is_moving, Refusal::UnfinishedRestore { directory: directory.display().to_string() });
    Ok(())
}

/// Deletes what an interrupted restore has left, if anything. A completely restored node is kept.
pub fn discard_unfinished(directory: &Path) -> anyhow::Result<()> {
    if directory.join(UNFINISHED).exists() { Restoration::clear(directory).map(drop) } else { Ok(()) }
}

/// Fails if the directory has any part of a node. Other files, such as a host program's certificate, may be there.
fn check_vacant(directory: &Path) -> anyhow::Result<()> {
    let place = directory.display();
    let names = names(directory)?;
    let is_of_node = |name: &&str| is_node_file(name) || PROGRAM_FILES.contains(name);
    let mut found: Vec<_> = names.iter().filter_map(|name| name.to_str()).filter(is_of_node).collect();
    found.sort_unstable();
    if found.len() > NAMED_FILES_MAX {
        found.truncate(NAMED_FILES_MAX);
        found.push("...");
    }
    ensure!(
        found.is_empty(),
        "{place}: expected an empty directory, found files of a node ({}): move them away; other files may stay",
        found.join(", ")
    );
    if let Some(below) = offline::node_below(directory) {
        bail!("{place}: expected a data directory, found the parent of one, {}", below.display());
    }
    Ok(())
}

/// A restore in progress. Dropping this removes its files, unless it has finished.
pub struct Restoration {
    directory: PathBuf,
    unfinished: PathBuf,
    made: bool,
    /// Also excludes a running node, since the library locks the same directory.
    _lock: File,
}

impl Restoration {
    /// Takes a directory without a node, or makes one. Removes what an interrupted restore has left.
    pub fn begin(directory: &Path) -> anyhow::Result<Self> {
        let restoration = Self::clear(directory)?;
        let place = directory.display();
        check_vacant(directory)?;
        let made = DirBuilder::new().mode(0o700).create(&restoration.unfinished);
        made.with_context(|| format!("cannot write to {place}"))?;
        Ok(restoration)
    }

    /// Locks the directory, and removes what an interrupted restore has left.
    fn clear(directory: &Path) -> anyhow::Result<Self> {
        let made = make(directory)?;
        let place = directory.display();
        let lock = File::open(directory).with_context(|| format!("cannot use the directory {place}"))?;
        // Some file systems cannot lock directories, so other errors are ignored.
        if matches!(lock.try_lock(), Err(TryLockError::WouldBlock)) {
            bail!("{place}: expected an empty directory, found one that is in use");
        }
        check_owner(directory)?;
        let unfinished = directory.join(UNFINISHED);
        let restoration = Self { directory: directory.to_owned(), unfinished, made, _lock: lock };
        restoration.remove().with_context(|| format!("cannot delete an unfinished restore in {place}"))?;
        Ok(restoration)
    }

    /// Where to make the node.
    pub fn unfinished(&self) -> &Path {
        &self.unfinished
    }

    /// Moves the node into its directory.
    pub fn finish(self) -> anyhow::Result<()> {
        let names = names(&self.unfinished)?;
        let names: Vec<_> =
            names.iter().map(|name| name.to_string_lossy()).filter(|name| name != LAST).collect();
        files::replace(&self.unfinished.join(MOVING), names.join("\n").as_bytes(), 0o600)?;
        let place = self.directory.display();
        let move_up = |name: &str| fs::rename(self.unfinished.join(name), self.directory.join(name));
        let moved = names.iter().try_for_each(|name| move_up(name));
        // Sync before moving the last file, or a power cut can leave a node without its data.
        let moved = moved.and_then(|()| files::sync_names(&self.directory)).and_then(|()| move_up(LAST));
        moved.with_context(|| format!("cannot write to {place}"))?;
        // Sync before reporting success, or a power cut could lose the node.
        files::sync_names(&self.directory).with_context(|| {
            format!("{place} has the restored node, but it is not on the disk yet: run sync")
        })
    }

    /// Removes the subdirectory, and the files that have moved out of it, unless all have.
    fn remove(&self) -> io::Result<()> {
        if self.unfinished.join(LAST).try_exists()? && self.unfinished.join(MOVING).try_exists()? {
            let moving = fs::read_to_string(self.unfinished.join(MOVING))?;
            for name in moving.lines().filter(|name| !name.contains('/')) {
                match fs::remove_file(self.directory.join(name)) {
                    Err(error) if error.kind() != ErrorKind::NotFound => return Err(error),
                    _ => {}
                }
            }
            // Sync before deleting the list, or a power cut could bring back files that are no longer listed.
            files::sync_names(&self.directory)?;
        }
        files::remove(&self.unfinished)
    }
}

impl Drop for Restoration {
    fn drop(&mut self) {
        if let Err(error) = self.remove() {
            remark(format_args!("cannot delete {}: {error}", self.unfinished.display()));
        }
        if self.made {
            // This fails, as intended, if the directory now contains a node.
            let _ = fs::remove_dir(&self.directory);
        }
    }
}
