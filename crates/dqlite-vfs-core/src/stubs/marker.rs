//! Marker: the record that a path was a stub, so that it never becomes a local database unnoticed.
//!
//! Programs delete or rename their database file, and open the name again. The marker of `app.db` is `.app.db.dqlite`,
//! a copy of the stub. The process remembers the path too, since a program may remove the whole directory.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsString;
use std::fs::{self, Metadata, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::{Mutex, MutexGuard, PoisonError};

use super::stub;
use crate::base::{messages, try_lock};

const SUFFIX: &str = ".dqlite";

/// How many paths a process remembers. Any others are protected only by their marker.
const PATHS_MAX: usize = 4096;

/// How many entries of a stub's directory are checked for copies of it.
const NEIGHBOURS_MAX: usize = 1024;

struct Known {
    /// The stubs that this process has opened, with their content.
    stubs: BTreeMap<PathBuf, Vec<u8>>,
    /// Paths for which we have already warned that a local database has replaced a stub.
    reported: BTreeSet<PathBuf>,
}

static KNOWN: Mutex<Known> = Mutex::new(Known { stubs: BTreeMap::new(), reported: BTreeSet::new() });

/// Locks the known paths for a fork, unless they are in use.
pub fn try_hold_paths() -> Option<impl Sized> {
    try_lock(&KNOWN)
}

fn known() -> MutexGuard<'static, Known> {
    KNOWN.lock().unwrap_or_else(PoisonError::into_inner)
}

/// A stub is being opened. The first time, this warns of a copy: a program may have made it as a backup.
pub fn note_stub(path: &Path, content: &[u8]) {
    if record(path, content)
        && let Some(copy) = find_copy(path, content)
    {
        messages::print(format_args!(
            "{path:?} and {copy:?} are copies of one stub, and open the same live database. Neither is a backup: make \
             one with .backup or VACUUM INTO. If both are meant, add a comment to one"
        ));
    }
}

/// Called while a name is resolved. Records a symbolic link to a stub too, since the link is what a program
/// would delete.
pub fn note_link(name: &Path) {
    if name.is_symlink()
        && let Some(content) = stub::read(name)
        && let (Ok(folder), Some(file)) = (name.with_file_name(".").canonicalize(), name.file_name())
    {
        record(&folder.join(file), &content);
    }
}

/// Called when a file that is not a stub is opened. Fails if SQLite would create a database where a stub used
/// to be, and warns if one has been put there.
pub fn check_local(path: &Path) -> Result<(), String> {
    let marker = marker_of(path);
    let is_marked = stub::read(&marker).is_some() || is_unreadable(&marker);
    if !is_marked && !known().stubs.contains_key(path) {
        return Ok(());
    }
    let choices = match is_marked {
        true => format!(
            "To use the cluster, copy {marker:?} to this name. To use a local database, delete that file and restart \
             the program"
        ),
        false => "To use the cluster, write the stub again. To use a local database, restart the program"
            .to_owned(),
    };
    // SQLite treats a one-byte file as empty.
    let bytes = fs::metadata(path).map_or(0, |found| found.len());
    if bytes <= 1 {
        return Err(format!("this was a stub, so no local database is created in its place. {choices}"));
    }
    if bytes > stub::BYTES_MAX && is_marked && known().reported.insert(path.to_owned()) {
        messages::print(format_args!("{path:?}: this was a stub, and is a local database now. {choices}"));
    }
    Ok(())
}

/// Whether a marker exists that we may not read, such as one that root created during an import.
fn is_unreadable(marker: &Path) -> bool {
    fs::metadata(marker).is_ok_and(|found| found.is_file() && found.len() <= stub::BYTES_MAX)
        && fs::File::open(marker).is_err_and(|error| error.kind() == io::ErrorKind::PermissionDenied)
}

/// Writes the marker. Returns whether the stub is new to this process.
pub fn record(path: &Path, content: &[u8]) -> bool {
    let marker = marker_of(path);
    if stub::read(&marker).as_deref() != Some(content) {
        // A program that cannot write the directory cannot replace the stub either.
        let _written = write_marker(&marker, path, content);
    }
    let mut known = known();
    known.stubs.len() < PATHS_MAX && known.stubs.insert(path.to_owned(), content.to_vec()).is_none()
}

fn marker_of(path: &Path) -> PathBuf {
    let mut name = OsString::from(".");
    name.extend([path.file_name().unwrap_or_default(), SUFFIX.as_ref()]);
    path.with_file_name(name)
}

fn write_marker(marker: &Path, stub: &Path, content: &[u8]) -> io::Result<()> {
    // Replace an outdated or unfinished marker, but no other file of this name.
    if stub::read(marker).is_some() || fs::symlink_metadata(marker).is_ok_and(|found| found.len() == 0) {
        fs::remove_file(marker)?;
    }
    let mode = fs::metadata(stub)?.mode() & 0o666;
    OpenOptions::new().write(true).create_new(true).mode(mode).open(marker)?.write_all(content)
}

/// Another file with this content: one that this process has opened, or one in the same directory.
fn find_copy(path: &Path, content: &[u8]) -> Option<PathBuf> {
    let identity = |found: &Metadata| (found.dev(), found.ino());
    let own = identity(&fs::metadata(path).ok()?);
    let opened: Vec<PathBuf> =
        known().stubs.iter().filter(|(_, other)| *other == content).map(|(path, _)| path.clone()).collect();
    let neighbours = path.parent().and_then(|folder| fs::read_dir(folder).ok()).into_iter().flatten();
    let neighbours = neighbours.take(NEIGHBOURS_MAX).flatten().map(|entry| entry.path());
    let is_marker = |other: &Path| other.as_os_str().as_encoded_bytes().ends_with(SUFFIX.as_bytes());
    opened.into_iter().chain(neighbours.filter(|other| !is_marker(other))).find(|other| {
        let is_alike = |found: Metadata| found.len() == content.len() as u64 && identity(&found) != own;
        fs::symlink_metadata(other).is_ok_and(|found| found.is_file() && is_alike(found))
            && stub::read(other).as_deref() == Some(content)
    })
}
